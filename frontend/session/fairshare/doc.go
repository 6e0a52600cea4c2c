// Package fairshare divides a node's cores and its groups' logs among the accounts. An account
// that does much work is heavy. It gets all capacity that is idle, and waits only while others are
// active and the machine has no core left for them. See "Fair shares" in docs/design/imap.md.
package fairshare
