// Package machine holds the parts that the state machines of all groups share: the node's
// Pebble database, transactions, the digest, the memory of operations, views and stages.
// An Executor adds the commands. docs/design/storage.md gives the reasons, and
// docs/formats/mailstore.md describes the bytes.
package machine
