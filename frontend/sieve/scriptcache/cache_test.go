package scriptcache

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/mailstore"
)

// largeScript returns a script that needs a slot and weighs about 1 MiB.
func largeScript(n int) []byte { return fmt.Appendf(nil, "# %d\n%s", n, strings.Repeat("stop;", 4000)) }

func TestExpensiveRunsAreLimited(t *testing.T) {
	c := newCache(maxWeight, 2)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	load := func(ctx context.Context, account mailstore.AccountID, src []byte, want error) *Loader {
		t.Helper()
		l := &Loader{cache: c, ctx: ctx, account: account}
		if _, err := l.Load(src); !errors.Is(err, want) {
			t.Fatalf("account %d: %v, want %v", account, err, want)
		}
		return l
	}
	first := load(t.Context(), 1, largeScript(1), nil)
	load(ended, 1, largeScript(2), cluster.ErrUnavailable).Close() // the account has its turn
	defer load(t.Context(), 2, largeScript(2), nil).Close()
	load(ended, 3, largeScript(3), cluster.ErrUnavailable).Close() // no slot is free
	load(ended, 3, []byte("keep;"), nil).Close()
	load(ended, 1, largeScript(1), nil).Close() // it is compiled
	first.Close()
	load(t.Context(), 3, largeScript(3), nil).Close()
}

func TestCacheIsBoundedAndKeepsScriptsInUse(t *testing.T) {
	c := newCache(5<<19, 2) // for two scripts
	user := &Loader{cache: c, ctx: t.Context(), account: 1}
	defer user.Close()
	inUse, err := user.Load(largeScript(0))
	for n := 1; n < 20 && err == nil; n++ {
		l := &Loader{cache: c, ctx: t.Context(), account: 2}
		_, err = l.Load(largeScript(n))
		if l.Close(); c.size > c.limit {
			t.Fatalf("%d bytes", c.size)
		}
	}
	if again, againErr := user.Load(largeScript(0)); err != nil || againErr != nil || again != inUse {
		t.Fatalf("compiled again; errors: %v, %v", err, againErr)
	}
	_, err = user.Load(largeScript(1))
	if _, ok := errors.AsType[*sieve.Error](err); !ok {
		t.Fatalf("a run may exceed the cache: %v", err)
	}
}
