// Package faults tests the promises of docs/rules.md from outside. It runs real altmail
// processes, injects faults, and compares the replies that clients received with the
// cluster's contents. It uses only SMTP, LMTP, IMAP and the command line. Its
// subpackages are lan (network), disk (disks), check (rules) and sabotage (seeded
// bugs). The launcher and the clients are in bench/lab.
//
// Run injects faults under load in rounds. Each round ends with recovery and a full
// verification; see docs/design/testing.md.
package faults
