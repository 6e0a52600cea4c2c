// Package load drives any mail server over the network and measures its throughput,
// latency distribution and resource use.
//
// The driver shares the machine with the server, so its clients do as little as
// possible. They prepare messages before the clock starts, and count responses without
// parsing them.
package load
