package delivery_test

import (
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// spread delivers a message to the first of some accounts that share a script, and then
// every queued message to its account. It returns the number of deliveries, up to limit.
func spread(t *testing.T, accounts int, script func(i int) string, raw string, limit int) (deliveries int) {
	w := newWorld(t, "")
	team := map[string]*lookup.Account{}
	for i := range accounts {
		name := fmt.Sprint("u", i)
		w.a = w.s.Account(name+"@example.org", "secret")
		team[name] = w.a
		w.activate(script(i))
	}
	type delivery struct{ to, raw string }
	for todo := []delivery{{"u0@example.org", raw}}; len(todo) > 0 && deliveries < limit; deliveries++ {
		f := w.filter(todo[0].raw)
		w.a = team[todo[0].to[:2]]
		f.To, f.Address, todo = todo[0].to, w.a.Address(), todo[1:]
		testkit.NoError(t, w.try(f))
		for _, e := range w.queue() {
			for _, to := range e.To {
				todo = append(todo, delivery{to.Address, w.read(e.Open(ctx))})
			}
		}
		_, _, err := w.s.Commit.ChangeQueue(ctx, commit.QueueDrop, lookup.QueueFilter{})
		testkit.NoError(t, err)
	}
	return deliveries
}

func TestCopiesOfOneMessageAreBounded(t *testing.T) {
	const accounts, anonymous = 8, "From: bo@remote.example\r\n\r\ntext\r\n"
	ring := func(before, action string) func(int) string {
		return func(i int) string {
			script := before
			for k := 1; k <= 4; k++ {
				script += strings.ReplaceAll(action, "NEXT", fmt.Sprint("u", (i+k)%accounts))
			}
			return script
		}
	}
	const redirect = `redirect :copy "NEXT@example.org";`
	for name, c := range map[string]struct {
		script      func(int) string
		raw         string
		least, most int
	}{
		"with Message-ID":    {ring("", redirect), mail("1"), accounts, 4*accounts + 1},
		"without Message-ID": {ring("", redirect), anonymous, accounts, 4*accounts + 1},
		"new target on each path": {
			ring(`if envelope :localpart :matches "to" "*" { }`, `redirect :copy "NEXT+${1}@example.org";`), mail("1"), accounts, 200,
		},
		"notifications": {ring(`if envelope :localpart :matches "to" "*" { }`, `redirect :copy "NEXT+${1}@example.org"; notify "mailto:NEXT@example.org";`), anonymous, accounts, 200},
	} {
		t.Run(name, func(t *testing.T) {
			if n := spread(t, accounts, c.script, c.raw, c.most+1); n < c.least || n > c.most {
				t.Errorf("%d deliveries, want %d to %d", n, c.least, c.most)
			}
		})
	}
}

func TestEqualMessagesWithoutIDAreAllRedirected(t *testing.T) {
	w := newWorld(t, `redirect "carl@other.example";`)
	for range 2 {
		testkit.NoError(t, w.try(w.filter("From: cron@remote.example\r\n\r\ndisk full\r\n")))
	}
	w.want("", 2)
}
