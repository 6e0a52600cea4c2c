// Package machine holds the parts that the state machines of all groups share: the
// node's Pebble database, transactions, the digest, the memory of operations, views and
// stages. An Executor adds the commands. DESIGN.md gives the reasons, and ../FORMAT.md
// describes the bytes.
package machine
