// Package state is the deterministic state machine of a mail group: it executes
// committed mail commands and answers readers from consistent snapshots. Package
// machine holds the parts that all groups share, and package directory the commands of
// group 0.
//
// A machine's decisions depend only on its rows and the entry. It reads no clock, random
// source, other group or body, and a test checks the imports for that.
// docs/formats/mailstore.md describes the keys and rows; docs/design/storage.md gives the
// reasons.
package state
