// Package server assembles a node from the packages below it and runs it.
//
// A node's life is [Open], [Node.Start], [Node.Wait] and [Node.Stop]. The steps that create its
// parts are listed in node.go, and those that run them in start.go. The work of a part, with its
// conditions, belongs in the part's own package. This one parses no flags and prints nothing: the
// commands are in cmd/altmail.
package server
