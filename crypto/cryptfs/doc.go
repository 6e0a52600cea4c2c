// Package cryptfs is a Pebble vfs.FS that encrypts every file. Each file has a random
// id in a durable header and its own AES-256-CTR key, derived from a file key and that
// id.
//
// It provides only confidentiality for a seized, powered-off disk. The layers above
// provide integrity: Pebble's checksums, AEAD around values that carry content, and
// the replica digests. Names, sizes and times of files stay visible; Pebble's names
// carry only numbers.
//
// A counter-mode keystream must never encrypt two contents. A file is therefore written
// once, sequentially, by the handle that created it, and is never reopened for appending,
// rewritten or recycled. See docs/formats/crypto.md for the layout and
// docs/design/keys.md for the reasons.
package cryptfs
