package lookup

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"altmail.se/altmail/mailstore"
)

func measureHeap() int {
	runtime.GC()
	runtime.GC() // the first leaves the contents of pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// Each account has an alias, a subscription and a prepayment, and a time in the agendas of the status,
// the sweep and the expiry. That is the load of the directory's leader.
func TestMemoryOfAnAccount(t *testing.T) {
	const accounts = 100_000
	before := measureHeap()
	table := newAccountTable()
	queues := make([]dueQueue, 3)
	for i := range accounts {
		p := loadedProfile{Profile: Profile{ID: mailstore.AccountID(rand.Uint64())}}
		p.addresses = fmt.Sprintf("first.last%d@provider.example\nalias%[1]d@provider.example", i)
		p.setTerms(Terms{Plan: "basic", Customer: fmt.Sprintf("cus_%014d", i), PaidUntil: time.Date(2030, 1, i%365, 0, 0, 0, 0, time.UTC)})
		p.references = []string{p.Customer, p.Customer, fmt.Sprint("sub_", i), fmt.Sprint("pi_", i)}
		if !p.hasAllTerms {
			t.Fatal("usual terms do not fit into a profile")
		}
		table.replaceProfile(p.ID, p.packProfile())
		for q := range queues {
			queues[q].setDue(p.ID, p.PaidUntil)
		}
	}
	each := (measureHeap() - before) / accounts
	runtime.KeepAlive(table)
	runtime.KeepAlive(queues)
	t.Logf("%d bytes for each account", each)
	if each > 500 {
		t.Error("that is more than 500")
	}
}
