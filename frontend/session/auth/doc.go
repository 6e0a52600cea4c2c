// Package auth checks passwords against the directory, caches correct ones and
// throttles guessing.
package auth
