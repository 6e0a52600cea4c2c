// Package fulltext turns a message into the text that its reader sees.
//
// WriteText converts one part, for SEARCH, the index, PREVIEW and Sieve. Walk folds the texts of
// a whole message for comparison. Both the scanning search and the index (package
// mailstore/search) use Walk, so their results cannot differ.
package fulltext
