package passwd

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// Dovecot's default hashes take 64 MiB each.
func TestArgonChecksShareMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &Argon2id{memory: 64 << 10, hash: []byte("hash")}
		finish := make(chan struct{})
		var begun, matched atomic.Int32
		derive := func(_, _ []byte, _, _ uint32, _ uint8, _ uint32) []byte {
			begun.Add(1)
			<-finish
			return a.hash
		}
		var checks sync.WaitGroup
		for range 16 {
			checks.Go(func() {
				if a.matchesWith(derive, nil) {
					matched.Add(1)
				}
			})
		}
		synctest.Wait()
		if n := begun.Load(); n != 4 {
			t.Errorf("%d checks run at once, want 4", n)
		}
		close(finish)
		checks.Wait()
		if n := matched.Load(); n != 16 {
			t.Errorf("%d of 16 checks have matched", n)
		}
	})
}
