// Package powerloss cuts the power of a whole cluster, whose nodes keep their data on simulated disks.
// The tests have the tag e2e and need root. docs/design/testing.md describes them.
package powerloss
