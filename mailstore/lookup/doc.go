// Package lookup is the read API of the mail store. It finds the account for an
// address or login, opens the account's keys, and reads and decrypts mailboxes,
// messages, summaries and bodies on this node. The layers below it see only
// ciphertext.
//
// Everything but Sync, Route, Login, Owns, Open and the opening of a message is local and does not
// wait. A view is one consistent state; it is to be short-lived, because what it pins cannot be
// erased, and deleted bytes must leave the files in time (R17).
package lookup
