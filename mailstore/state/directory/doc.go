// Package directory is the deterministic state machine of group 0: nodes, accounts,
// addresses, credentials, records, root keys and the audit log. docs/design/storage.md
// gives the reasons, and docs/formats/mailstore.md describes the rows.
package directory
