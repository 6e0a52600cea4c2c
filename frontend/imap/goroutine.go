package imap

import "runtime/debug"

// runOnNewGoroutine runs f on a new goroutine, waits for it and propagates a panic. A grown stack
// shrinks only after several garbage collections. Many sessions need a deep stack
// once, for a handshake or login, and then idle; apart frees that stack at once.
func runOnNewGoroutine(f func() error) (err error) {
	done := make(chan *workerPanic, 1)
	go func() {
		defer func() {
			if p := recover(); p != nil {
				done <- &workerPanic{p, debug.Stack()}
				return
			}
			done <- nil
		}()
		err = f()
	}()
	if c := <-done; c != nil {
		panic(c)
	}
	return err
}
