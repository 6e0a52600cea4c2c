// Package directory is the deterministic state machine of group 0: nodes, accounts,
// addresses, credentials, settings, root keys and the audit log. ../DESIGN.md gives the
// reasons, and ../FORMAT.md describes the rows.
package directory
