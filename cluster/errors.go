package cluster

import "errors"

// Errors of this package and its subpackages. Callers test for them with errors.Is;
// each protocol maps them in one place.
var (
	// ErrUnavailable means that no majority or no leader answered in time. The proposal may or may
	// not have been applied, but never partially.
	ErrUnavailable = errors.New("too few nodes answered in time (see altmail cluster status)")
	// ErrRefused means that the proposal provably did not happen and never will.
	ErrRefused = errors.New("refused, nothing was changed")
	// ErrTooLarge means that the command exceeds the entry limit.
	ErrTooLarge = errors.New("the change is too large")
	// ErrNoSpace means that too few voters have room for new bodies.
	ErrNoSpace = errors.New("not enough disk space for new mail")
	// ErrDiskFull accompanies ErrUnavailable while this node's writes wait for space.
	ErrDiskFull = errors.New("this node's disk is full")
	// ErrStopped means that the node or group is shutting down or has failed.
	ErrStopped = errors.New("the node is stopping")
	// ErrNotMember means that the peer, or this node, is not a member any more.
	ErrNotMember = errors.New("not a member of the cluster")
	// ErrQuorum means that a membership change would lose the quorum or the last whole
	// copy.
	ErrQuorum = errors.New("the cluster would lose its majority")
	// ErrGone means that the body is gone for good. Nothing applied refers to it.
	ErrGone = errors.New("body is gone")
	// ErrNotHere means that the body is not on that node.
	ErrNotHere = errors.New("body not here")
)

// ErrNoMethod means that a node has no handler for a method, usually because it has an older version.
var ErrNoMethod = errors.New("method not served")
