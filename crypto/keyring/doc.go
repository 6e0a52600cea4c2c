// Package keyring holds all keys of a node and seals the small values of the
// replicated state: directory values under the cluster's root key, account values
// under each account's own keys.
//
// The keys form a hierarchy. An unlock key from a [Source] opens the node's keyring
// file. That file holds the cluster's root keys (by epoch), the cluster's index key,
// and node-local data (log keys, file keys, TLS identity, and named values called
// facts). A root key unwraps the account keys stored in the directory. An account key
// opens that account's values and message keys.
//
// Every sealed value names the epoch of its key, so keys can rotate without rewriting
// existing data. docs/formats/crypto.md describes the layout.
package keyring
