// Package admin serves a node's admin API on its unix socket (Connect protocol, see
// admin.proto), and its health, metrics and profiles. Any user who can open the socket
// has full access, so its mode is 0600.
//
// A handler converts types and calls one function. It returns that function's error as it is;
// an interceptor gives the error its code (apiError).
//
// Each call has one line in rules (audit_rules.go), which says how it is audited and who may
// make it. The auditor supplies the caller; provision and the write API supply the account.
// The record is written in the same entry as the change, or before anything is read.
// Code that acts outside a call uses audit.Log.Write.
package admin

//go:generate sh generate.sh
