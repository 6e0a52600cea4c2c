package mailstore

import "errors"

// ErrFormat means that a data directory or a backup has a format that no release reads. Its text
// continues a sentence that begins with the name of the place.
var ErrFormat = errors.New("was written by a development build with another format; " +
	"start or restore it with that build, and move its mail with altmail account export and altmail account import")
