// Package repotest enforces the repository rules: the allowed imports between packages,
// and the files that every package and format must have. It contains only tests.
package repotest
