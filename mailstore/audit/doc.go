// Package audit records operators' changes to a cluster, every access to a mailbox by
// anyone but its user, and actions that nodes take on their own. Records are stored in
// the directory as a hash chain, which any modification breaks (docs/design/keys.md,
// docs/formats/mailstore.md).
//
// Code that takes such an action outside the operator API must write a record first,
// and must not proceed if that fails:
//
//	if err := log.Write(ctx, audit.Event{Verb: "key release", Object: node.Name}); err != nil {
package audit
