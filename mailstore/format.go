package mailstore

import "errors"

// ErrFormat means that a data directory or a backup has a format that no release reads. Its text
// continues a sentence that begins with the name of the place.
var ErrFormat = errors.New("was written by a development build with another format; " +
	"move its mail with that build's altmail account export and this build's altmail account import")
