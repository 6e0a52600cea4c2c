package imap

import "altmail.se/altmail/cluster/host/boundary"

// runOnNewGoroutine runs f on a new goroutine, waits for it and propagates a panic. A grown stack
// shrinks only after several garbage collections. Many sessions need a deep stack
// once, for a handshake or login, and then idle; this frees that stack at once.
func runOnNewGoroutine(f func() error) (err error) {
	var helper boundary.Group
	helper.Go(func() { err = f() })
	helper.Wait()
	return err
}
