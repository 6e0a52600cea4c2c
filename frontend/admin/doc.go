// Package admin serves a node's admin API on its unix socket (Connect protocol, see
// admin.proto), and its health, metrics and profiles. Any user who can open the socket
// has full access, so its mode is 0600.
//
// The audit log records the operator's actions. A new call needs only one line in
// rules (audit_rules.go). The interceptor supplies the caller; provision and the write API
// supply the account.
// The record is written in the same entry as the change, or before anything is read.
// Code that acts outside a call uses audit.Log.Write.
package admin

//go:generate sh generate.sh
