package dmarcrpt

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"io"
	"log/slog"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/mailstore/storetest"
)

var attachment = regexp.MustCompile(`(?s)\.xml\.gz"\r\n\r\n(.*)--=_report--`)

// unpacked returns a report mail with its attachment as text.
func unpacked(t *testing.T, m []byte) string {
	at := attachment.FindSubmatchIndex(m)
	z, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, bytes.NewReader(m[at[2]:at[3]])))
	testkit.NoError(t, err)
	text, err := io.ReadAll(z)
	testkit.NoError(t, err)
	return string(m[:at[2]]) + string(text) + "\r\n" + string(m[at[3]:])
}

func TestOneReportFromAllNodes(t *testing.T) {
	server := dnstest.Start(t, `_dmarc.example.net TXT "v=DMARC1; p=reject; aspf=s; rua=mailto:r@example.net,mailto:victim@no.example,mailto:r@yes.example"
		example.net._report._dmarc.yes.example TXT "v=DMARC1"`)
	resolver, err := dns.New(server.Addr)
	testkit.NoError(t, err)
	stack, now := storetest.New(t), time.Date(2026, 3, 2, 12, 5, 0, 0, time.UTC)
	store := domaintable.Store{Lookup: stack.Lookup, Commit: stack.Commit, Ring: stack.Ring}
	testkit.NoError(t, stack.Commit.SetPostmaster(t.Context(), stack.AddAccount("anna@example.org", "secret")))
	ops, queued := map[cluster.OpID]bool{}, map[string][]byte{}
	node := func() *Reporter {
		return New(report.Config{
			Store: store, Log: slog.New(slog.DiscardHandler), Cluster: "first",
			Groups: &storetest.Neighbors{Clock: func() time.Time { return now }},
			Leader: func() bool { return true }, Send: func(_ context.Context, op cluster.OpID, _, to string, message []byte) error {
				ops[op], queued[to] = true, message
				return nil
			},
		}, resolver)
	}
	record := &mailauth.Record{Domain: "example.net"}
	good := &mailauth.Result{
		From: "example.net", Client: netip.MustParseAddr("192.0.2.1"), SPF: mailauth.SPF{Status: mailauth.Pass, Domain: "list.example"},
		DMARC: mailauth.DMARC{Status: mailauth.Pass, Record: record, DKIMAligned: true},
		DKIM: []mailauth.Signature{
			{Status: mailauth.PermError}, {Status: mailauth.Fail, Domain: "x.example", Selector: "x"}, {Status: mailauth.Pass, Domain: "list.example", Selector: "l"},
			{Status: mailauth.Fail, Domain: "example.net", Selector: "ed"}, {Status: mailauth.Pass, Domain: "example.net", Selector: "rsa"},
		},
	}
	forged := &mailauth.Result{
		From: "sub.example.net", Client: netip.MustParseAddr("2001:db8::1"), SPF: mailauth.SPF{Status: mailauth.None, Domain: "helo.example", Helo: true},
		DMARC: mailauth.DMARC{Status: mailauth.Fail, Disposition: mailauth.Reject, Record: record},
	}
	a, b := node(), node()
	a.Observe(good, mailauth.Deliver)
	b.Observe(good, mailauth.Deliver)
	b.Observe(forged, mailauth.Quarantine)
	testkit.NoError(t, a.Step(t.Context()))
	testkit.NoError(t, b.Flush(t.Context()))
	table := domaintable.New[json.RawMessage](store, "dmarcrpt")
	i, err := table.Of("example.net")
	testkit.NoError(t, err)
	state, err := table.Read(i)
	testkit.NoError(t, err)

	// A DNS failure at one destination delays only that destination.
	now = now.Add(14 * time.Hour)
	server.Fail("yes.example", true)
	if err := a.Step(t.Context()); err == nil || len(queued) != 1 {
		t.Fatalf("%d reports, %v", len(queued), err)
	}
	server.Fail("yes.example", false)
	testkit.NoError(t, b.Step(t.Context()))
	if len(ops) != 2 || len(queued) != 2 || queued["r@yes.example"] == nil {
		t.Fatalf("%d reports to %d addresses", len(ops), len(queued))
	}
	for name, got := range map[string]string{"testdata/report.txt": unpacked(t, queued["r@example.net"]), "testdata/shard.json": string(state)} {
		testkit.CheckGolden(t, name, got)
	}
	clear(queued)
	if testkit.NoError(t, a.Step(t.Context())); len(queued) != 0 {
		t.Error("the day was reported again")
	}
}

func TestFullReportFitsAShard(t *testing.T) {
	for _, name := range []string{"a", strings.Repeat("a", 253)} {
		k := check{name, name, mailauth.TempError}
		one := row{source{From: name, Applied: mailauth.Quarantine, DKIMAligned: true, SPF: check{Domain: name, Status: mailauth.TempError}, DKIM1: k, DKIM2: k, DKIM3: k}, 1e9}
		var rows []row
		var counts []int
		ip := netip.MustParseAddr("2001:db8::")
		for range 2 {
			for ok := true; ok; {
				ip = ip.Next()
				one.IP = ip.String()
				rows, ok = addRow(rows, one, true)
			}
			counts = append(counts, len(rows))
			one.DKIMAligned, one.NullSender, one.Unsure, one.Requested = false, true, true, mailauth.Quarantine
		}
		encoded, err := json.Marshal(rows)
		testkit.NoError(t, err)
		if counts[0] == 0 || counts[1] < 2*counts[0] || len(encoded) > reportBytes || reportBytes > domaintable.MaxBytes-1024 {
			t.Errorf("%d passes and %d rows in %d bytes", counts[0], counts[1], len(encoded))
		}
	}
}
