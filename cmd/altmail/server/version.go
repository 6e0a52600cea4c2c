package server

import "altmail.se/altmail/mailstore/command"

// FeatureLevel is the newest level of commands and rows this binary knows.
const FeatureLevel = command.Level

// version is the newest version in CHANGELOG.md. deploy/release reads this line. For a commit
// after the version's tag, it lets the linker add a suffix.
var version = "0.2.0"

// Release returns the version of the program, such as "0.2.0" or "0.2.0+5.g4fa02419c0de".
func Release() string {
	return version
}
