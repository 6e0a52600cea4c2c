// Package repo stores backups as sealed, content-addressed objects in a few append-only
// files. Reading, verifying and pruning need no key. See docs/formats/backup.md.
//
// Objects are stored in packs. An index locates them and can always be rebuilt from
// the packs. A snapshot names the objects it needs and is written last. So a writer
// that dies at any point leaves a valid repository, whose objects the next writer need
// not fetch again.
package repo
