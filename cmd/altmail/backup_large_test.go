package main

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/frontend/admin/adminpb"
)

var largeBackup = flag.Int64("backup.mb", 0, "raw mail of TestLargeBackup, in megabytes")

// fill delivers mail of the mixed corpus to accounts until so many bytes of it were
// answered, at all nodes.
func (o *outside) fill(d *demo.Cluster, accounts []load.Account, bytes int64, seed uint64) {
	o.t.Helper()
	var lmtp []string
	for _, n := range d.Info.Nodes {
		lmtp = append(lmtp, n.LMTP)
	}
	for done := int64(0); done < bytes; seed++ {
		// 90 KB a message, as a mean.
		count := max((bytes-done)/90_000, 50)
		r, err := load.Deliver(o.t.Context(), &load.Target{Delivery: load.Delivery{Proto: load.LMTP, Addrs: lmtp}, Accounts: accounts},
			load.DeliverOptions{Options: load.Options{Connections: 16, Count: int(count)}, Source: corpus.New(corpus.Mixed, seed), From: "bench@example.org"})
		testkit.NoError(o.t, err)
		if len(r.Errors) > 0 || r.Bytes == 0 {
			o.t.Fatalf("deliveries failed: %v", r.Errors)
		}
		done += r.Bytes
	}
}

// TestLargeBackup is TestBackup with much mail. It measures the transfer for a day's
// changes and checks that every message survives the loss of all nodes.
//
//	go test ./cmd/altmail -run TestLargeBackup -backup.mb 10000 -timeout 2h -v
func TestLargeBackup(t *testing.T) {
	if *largeBackup == 0 {
		t.Skip("by hand, with -backup.mb")
	}
	o := newOutside(t)
	o.slow = time.Duration(*largeBackup) * time.Second / 10
	step := time.Now()
	took := func(what string) {
		t.Helper()
		t.Logf("%s: %.1f s", what, time.Since(step).Seconds())
		step = time.Now()
	}
	d := o.demo("a")
	testkit.NoError(t, d.Start(3))
	api, err := adminclient.Dial(d.Info.Nodes[0].Socket)
	testkit.NoError(t, err)
	all := make([]load.Account, 16)
	for i := range all {
		all[i] = load.Account{Address: fmt.Sprintf("user%d@altmail.example", i), Password: d.Info.Account.Password}
		_, err := api.AddAccount(t.Context(), &adminpb.AddAccountRequest{Address: all[i].Address, Password: []byte(all[i].Password), QuotaBytes: new(uint64(0))})
		testkit.NoError(t, err)
	}
	took("start")
	o.fill(d, all, *largeBackup<<20, 1)
	took("deliveries")
	cred := o.grant(d, "outside")
	first := o.pull(cred)
	took(fmt.Sprintf("first pull, %d MB in %d bodies", first.Moved>>20, first.Bodies))

	o.fill(d, all, *largeBackup<<20/100, 1000)
	took("a day's mail")
	next := o.pull(cred)
	whole := next.New + next.Metadata + next.Lists
	took(fmt.Sprintf("next pull, %d bytes moved, %.3f × its %d of new bodies and %d of metadata", next.Moved, float64(next.Moved)/float64(whole), next.New, next.Metadata+next.Lists))
	if float64(next.Moved) > 1.1*float64(whole) || next.New < *largeBackup<<20/1000 {
		t.Errorf("the second pull: %+v", next)
	}
	if out := o.ok("backup", "verify", "--read-data", "--repo", o.repo); !strings.Contains(out, "0 files damaged") {
		t.Error(out)
	}
	took("verify --read-data")

	client := demo.Account{Address: all[0].Address, Password: all[0].Password}
	near := o.mbsync("first", d.Info.Nodes[0], client)
	took(fmt.Sprintf("mbsync of %d messages", len(near)))
	read := func(d *demo.Cluster) (messages, boxes map[string]string) {
		messages, boxes = map[string]string{}, map[string]string{}
		for i, a := range all {
			ms, bs := o.mail(d.Info.Nodes[i%3], demo.Account{Address: a.Address, Password: a.Password})
			for k, v := range ms {
				messages[a.Address+" "+k] = v
			}
			for k, v := range bs {
				boxes[a.Address+" "+k] = v
			}
		}
		return messages, boxes
	}
	messages, boxes := read(d)
	took(fmt.Sprintf("reading %d messages", len(messages)))
	o.destroy(d)
	step = time.Now()

	r := o.restored("b")
	took("restore, and two more nodes complete")
	gotMessages, gotBoxes := read(r)
	took("reading them again")
	if !maps.Equal(gotMessages, messages) || len(messages) < int(*largeBackup) {
		t.Errorf("%d messages instead of %d, or others", len(gotMessages), len(messages))
	}
	if !maps.Equal(gotBoxes, boxes) {
		t.Errorf("UIDVALIDITY: %v, was %v", gotBoxes, boxes)
	}
	now := o.mbsync("after", r.Info.Nodes[1], client)
	took("mbsync again")
	if !maps.Equal(now, near) {
		t.Errorf("mbsync had %d files, then %d: %v", len(near), len(now), slices.Sorted(maps.Keys(now))[:min(len(now), 3)])
	}
}
