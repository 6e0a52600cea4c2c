package lookup

import (
	"testing"
	"testing/synctest"
	"time"
)

// The cache is bounded, and no text outlasts renderedLife.
func TestRenderedCacheBounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c renderedCache
		text := make([]byte, maxRendered/4)
		has := func(i byte) bool {
			_, ok := c.get(RenderedKey{i})
			return ok
		}
		for range 2 {
			for i := range byte(8) {
				c.put(RenderedKey{i}, text)
			}
			if !has(2) || has(3) {
				t.Fatal("the cache must hold three texts")
			}
			<-time.After(renderedLife)
			synctest.Wait()
			if has(2) {
				t.Fatal("a text is still there")
			}
		}
	})
}
