// Package peers measures Dovecot, Postfix and altmail with the same workloads.
// The servers run one at a time, on loopback and in scratch directories.
//
// Each peer is configured for durability (mail is fsynced before it is acknowledged)
// and, following its manual, for many connections. The settings are described in
// bench/README.md and in each peer's Note, which the report prints.
package peers
