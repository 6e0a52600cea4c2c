// Package escrow lets a node start without storing its unlock key on its own disk.
// The other members keep the key, sealed in the directory, and return it while the
// node is a member. If no member is running, a person must open the node's sealed copy
// with an age identity (docs/design/keys.md).
package escrow
