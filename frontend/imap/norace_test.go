//go:build !race

package imap

import "time"

// clientWait is shorter than the server's periodic checks, so that none of them can stand in for a
// prompt answer.
const clientWait = 10 * time.Second
