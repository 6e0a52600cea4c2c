// Package check verifies a history of client operations on a mail cluster. Its rules
// are pure functions of a History, without clock, network or randomness. A saved
// history can therefore be checked again, and each rule is tested with a history that
// violates it.
//
// Times are offsets from the start of a run on one monotonic clock. An operation takes
// effect, if at all, between its Start and its End. End is ignored if the outcome is
// Unknown. The acknowledged commands of a burst take effect in the order sent.
package check
