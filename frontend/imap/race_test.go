//go:build race

package imap

import "time"

// clientWait is long under the race detector, which makes compression and indexing about ten times
// slower. The run without the detector checks that answers are prompt.
const clientWait = 2 * time.Minute
