// Package members stores the cluster's list of nodes, its join tokens and its CA for package member.
// It reads them from this node's directory, and changes them by commands to the directory's group.
package members
