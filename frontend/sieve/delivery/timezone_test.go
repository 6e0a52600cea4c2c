package delivery_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/sieve/userscript"
)

// The vacation begins in summer time and ends in winter time.
func TestVacationDaysAreInTheUsersZone(t *testing.T) {
	w := newWorld(t, "")
	rules := provision.New(provision.Config{Lookup: w.s.Lookup, Commit: w.s.Commit})
	vacation := userscript.Vacation{On: true, Text: "Away", First: "2027-10-30", Last: "2027-10-31"}
	testkit.NoError(t, userscript.SetVacation(ctx, w.s.Commit, w.a, vacation))
	for i, c := range []struct {
		zone, arrival string
		replies       int
	}{
		{"default", "2027-10-29 23:59:59", 0},
		{"default", "2027-10-31 23:59:59", 1},
		{"Europe/Stockholm", "2027-10-29 21:59:59", 0},
		{"Europe/Stockholm", "2027-10-29 22:00:00", 1},
		{"Europe/Stockholm", "2027-10-31 22:59:59", 1},
		{"Europe/Stockholm", "2027-10-31 23:00:00", 0},
		{"America/Los_Angeles", "2027-10-30 06:59:59", 0},
		{"America/Los_Angeles", "2027-11-01 06:59:59", 1},
		{"Pacific/Kiritimati", "2027-10-29 09:59:59", 0},
		{"Pacific/Kiritimati", "2027-10-29 10:00:00", 1},
		{"Pacific/Pago_Pago", "2027-11-01 10:59:59", 1},
		{"Pacific/Pago_Pago", "2027-11-01 11:00:00", 0},
	} {
		testkit.NoError(t, rules.Mailboxes.SetTimeZone(ctx, w.a.ID(), c.zone))
		arrival, err := time.Parse(time.DateTime, c.arrival)
		testkit.NoError(t, err)
		sender := fmt.Sprintf("sender%d@remote.example", i)
		f := w.filter(strings.Replace(mail(fmt.Sprint(i)), "bo@remote.example", sender, 1))
		f.Message.From = sender
		f.Message.Now = arrival
		before := len(w.queue())
		testkit.NoError(t, w.try(f))
		if replies := len(w.queue()) - before; replies != c.replies {
			t.Errorf("%s UTC in %s: %d replies, want %d", c.arrival, c.zone, replies, c.replies)
		}
	}
}
