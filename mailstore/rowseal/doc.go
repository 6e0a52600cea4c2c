// Package rowseal seals, opens and hashes the values in an account's rows: names,
// keywords, summaries, annotations and credentials. Package commit seals with it and
// package lookup opens with it. Both directions of each format are here, so that they
// cannot disagree about what a value is bound to. See docs/formats/mailstore.md.
package rowseal
