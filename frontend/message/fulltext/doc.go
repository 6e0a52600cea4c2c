// Package fulltext extracts the text of a message that SEARCH examines. Both the
// scanning search and the index (package mailstore/search) use it, so their results
// cannot differ.
package fulltext
