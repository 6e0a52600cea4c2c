// Package sim runs entire clusters of the store in one process: groups, bodies, state
// and the read and write APIs, with simulated network, disks and clock and seeded
// fault schedules. It contains only tests; see docs/design/testing.md.
package sim
