// Package fairshare keeps one account from using up a node's CPU and its groups'
// logs. It delays an account that has spent its budget, but only while an
// account within its budget is active too. See docs/design/imap.md.
package fairshare
