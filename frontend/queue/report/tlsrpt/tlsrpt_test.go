package tlsrpt

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore/storetest"
)

// world is a cluster whose nodes share one store, one clock and one queue.
type world struct {
	*storetest.Stack
	t       *testing.T
	now     time.Time
	record  string // of example.net
	cluster string
	dnsErr  error
	sendErr error // returned after the message is queued
	queued  map[cluster.OpID][]byte
	unknown atomic.Int32 // lookups of other domains
}

func newWorld(t *testing.T) *world {
	s := storetest.New(t)
	testkit.NoError(t, s.Commit.SetPostmaster(t.Context(), s.AddAccount("anna@example.org", "secret")))
	return &world{
		Stack: s, t: t, now: time.Date(2026, 3, 2, 12, 5, 0, 0, time.UTC),
		cluster: "first", record: "v=TLSRPTv1; rua=mailto:tls@example.net", queued: map[cluster.OpID][]byte{},
	}
}

func (w *world) TXT(_ context.Context, name string) ([]string, bool, error) {
	if name != "_smtp._tls.example.net" {
		w.unknown.Add(1)
		return nil, false, dns.ErrNoDomain
	}
	return []string{w.record}, false, w.dnsErr
}

func (w *world) Addrs(context.Context, string) ([]netip.Addr, bool, error) {
	return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, false, nil
}

func (w *world) node(leader bool) *Reporter {
	return New(Config{DNS: w, Config: report.Config{
		Store: domaintable.Store{Lookup: w.Lookup, Commit: w.Commit, Ring: w.Ring}, Log: slog.New(slog.DiscardHandler),
		Cluster: w.cluster, Leader: func() bool { return leader },
		Send: func(_ context.Context, op cluster.OpID, _, _ string, message []byte) error {
			if w.queued[op] == nil {
				w.queued[op] = message
			}
			return w.sendErr
		},
		Groups: &storetest.Neighbors{Clock: func() time.Time { return w.now }},
	}})
}

// after advances the clock and runs a step on each node. It returns the number of log entries.
func (w *world) after(hours time.Duration, nodes ...*Reporter) uint64 {
	w.t.Helper()
	w.now = w.now.Add(hours * time.Hour)
	before, _ := w.Solo(cluster.Directory).Counts()
	for _, r := range nodes {
		testkit.NoError(w.t, r.Step(w.t.Context()))
	}
	after, _ := w.Solo(cluster.Directory).Counts()
	return after - before
}

var attachment = regexp.MustCompile(`(?s)(\.json\.gz"\r\n\r\n)(.*)(--=_report--)`)

// only returns the one queued message, with its attachment unpacked.
func (w *world) only() string {
	w.t.Helper()
	if len(w.queued) != 1 {
		w.t.Fatalf("%d reports are queued, want 1", len(w.queued))
	}
	var m []byte
	for _, m = range w.queued {
	}
	at := attachment.FindSubmatchIndex(m)
	z, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, bytes.NewReader(m[at[4]:at[5]])))
	testkit.NoError(w.t, err)
	text, err := io.ReadAll(z)
	testkit.NoError(w.t, err)
	return string(m[:at[4]]) + string(text) + string(m[at[5]:])
}

var good = smtpclient.TLSSession{
	Domain: "example.net", PolicyType: "sts", PolicyStrings: []string{"version: STSv1", "mode: enforce", "mx: *.example.net", "max_age: 86400"},
	MXHost: "mx.example.net", SendingIP: "192.0.2.1", ReceivingIP: "198.51.100.1",
}

func TestOneReportFromAllNodes(t *testing.T) {
	w := newWorld(t)
	a, b, late := w.node(true), w.node(false), w.node(false)
	a.Observe(smtpclient.TLSSession{Domain: "silent.example", PolicyType: "no-policy-found"})
	if n := w.after(1, a, b); n != 0 {
		t.Errorf("%d log entries for a domain without a record", n)
	}
	bad := good
	bad.Failure = "certificate-expired"
	a.Observe(good)
	a.Observe(bad)
	w.after(1, a)
	b.Observe(good)
	b.Observe(bad)
	b.Observe(smtpclient.TLSSession{Domain: "example.net", PolicyType: "tlsa", PolicyStrings: []string{"3 1 1 00ff"}})
	late.Observe(good)
	testkit.NoError(t, b.Flush(t.Context()))

	table := domaintable.New[json.RawMessage](a.cfg.Store, "tlsrpt")
	i, _ := table.Of("example.net")
	state, err := table.Read(i)
	testkit.NoError(t, err)

	if n := w.after(11, a, b); n != 0 || len(w.queued) != 0 {
		t.Fatalf("%d log entries and %d reports before 02:00", n, len(w.queued))
	}
	// The first leader queues the report but does not learn that it did.
	w.now, w.sendErr = w.now.Add(time.Hour), errors.New("leadership lost")
	if err := a.Step(t.Context()); !errors.Is(err, w.sendErr) || job.IsTolerated(err) {
		t.Fatal(err)
	}
	w.sendErr = nil
	next := w.node(true)
	if n := w.after(1, next); n != 1 {
		t.Errorf("the next leader wrote %d log entries, want 1", n)
	}
	for name, got := range map[string]string{"testdata/report.txt": w.only(), "testdata/shard.json": string(state)} {
		testkit.CheckGolden(t, name, got)
	}
	clear(w.queued)
	if n := w.after(1, late, next, a) + w.after(24, next); n != 0 || len(w.queued) != 0 {
		t.Errorf("%d log entries and %d reports after the day was reported", n, len(w.queued))
	}
}

func TestOldCountsAreDiscarded(t *testing.T) {
	for name, c := range map[string]struct {
		cluster string
		hours   time.Duration
	}{"restored": {"second", 14}, "too late": {"first", 40}} {
		w := newWorld(t)
		r := w.node(true)
		r.Observe(good)
		w.after(0, r)
		w.cluster = c.cluster
		r = w.node(true)
		if first, second := w.after(c.hours, r), w.after(1, r); first != 1 || second != 0 || len(w.queued) != 0 {
			t.Errorf("%s: %d and %d log entries, %d reports", name, first, second, len(w.queued))
		}
	}
}

func TestCountsSurviveOutages(t *testing.T) {
	w := newWorld(t)
	r := w.node(true)
	r.Observe(good)
	w.Solo(cluster.Directory).OnRead(func() error { return cluster.ErrStopped })
	if r.Step(t.Context()) == nil {
		t.Fatal("a merge succeeded without a majority")
	}
	w.Solo(cluster.Directory).OnRead(nil)
	w.dnsErr = errors.New("SERVFAIL")
	w.now = w.now.Add(14 * time.Hour)
	if err := r.Step(t.Context()); !errors.Is(err, w.dnsErr) || !job.IsTolerated(err) {
		t.Fatal(err)
	}
	w.dnsErr = nil
	w.after(1, r)
	if got := w.only(); !strings.Contains(got, `"total-successful-session-count":1,`) {
		t.Error(got)
	}
}

func TestLimits(t *testing.T) {
	w := newWorld(t)
	r := w.node(true)
	bad := good
	bad.Failure = "starttls-not-supported"
	for n := range 500 {
		bad.ReceivingIP = fmt.Sprintf("2001:db8::%x", n)
		r.Observe(bad)
	}
	for n := range 2 * report.MaxRows {
		r.Observe(smtpclient.TLSSession{Domain: fmt.Sprintf("d%d.example", n)})
	}
	w.after(14, r)
	if got, want := w.unknown.Load(), report.MaxRows-detailRows-1; int(got) != want {
		t.Errorf("%d further domains were in memory, want %d", got, want)
	}
	if got := w.only(); !strings.Contains(got, `"total-failure-session-count":500}`) || strings.Count(got, "receiving-ip") != detailRows {
		t.Error(got)
	}
}

func TestUpload(t *testing.T) {
	var posts atomic.Int32
	server := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		posts.Add(1)
		var got document
		z, err := gzip.NewReader(req.Body)
		if err == nil {
			err = json.NewDecoder(z).Decode(&got)
		}
		if err != nil || req.Method != "POST" || req.Header.Get("Content-Type") != mediaType || got.ID != "20260302.example.net@example.org" {
			t.Errorf("%s %v: %+v, %v", req.Method, req.Header, got, err)
		}
	}))
	defer server.Close()
	for _, private := range []bool{false, true} {
		w := newWorld(t)
		w.record = "v=TLSRPTv1;rua=" + strings.Replace(server.URL, "127.0.0.1", "example.com", 1)
		r := w.node(true)
		r.cfg.Roots = x509.NewCertPool()
		r.cfg.Forbidden = func(a netip.Addr) bool { return a.IsLoopback() && !private }
		r.cfg.Roots.AddCert(server.Certificate())
		r.Observe(good)
		w.now = w.now.Add(14 * time.Hour)
		err := r.Step(t.Context())
		w.after(1, r)
		if n := posts.Load(); (err == nil) != private || job.IsTolerated(err) == private || (n == 1) != private || n > 1 {
			t.Errorf("private addresses allowed: %t; %d uploads, %v", private, n, err)
		}
	}
}

func TestRunStepsEveryHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hours []int
		r := New(Config{Config: report.Config{Groups: &storetest.Neighbors{Clock: time.Now}, Leader: func() bool {
			if now := time.Now().UTC(); now.Minute() >= 1 && now.Minute() <= 11 {
				hours = append(hours, now.Hour())
			}
			return false
		}}})
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Hour)
		defer cancel()
		<-new(job.Runner).Start(ctx, job.Job{Step: r.StepHourly, Every: 10 * time.Second})
		if fmt.Sprint(hours) != "[0 1 2]" {
			t.Errorf("steps in the hours %v", hours)
		}
	})
}

var records = map[string]string{
	"v=TLSRPTv1;rua=mailto:a@b.example":                                   "[mailto:a@b.example]",
	"v=TLSRPTv1 ; x=y; rua=mailto:a%2Bb@c?subject=x , https://d/e?f=g;":   "[mailto:a+b@c https://d/e?f=g]",
	"v=spf1 -all\nv=TLSRPTv1;rua=mailto:a@b":                              "[mailto:a@b]",
	"v=TLSRPTv1;rua=mailto:a@b\nv=TLSRPTv1;rua=mailto:c@d":                "[]",
	"v=TLSRPTv10;rua=mailto:a@b":                                          "[]",
	"v=TLSRPTv1;rua=http://a,https://u:p@a,https://[::1],mailto:a@[::1]":  "[]",
	"v=TLSRPTv1;rua=mailto:a@b%0D%0ABcc:c@d,mailto:a@b%0A,mailto:%3Ea@b":  "[]",
	"v=TLSRPTv1;rua=mailto:a@b,mailto:a@b,https://c,https://d,https://e/": "[mailto:a@b https://c https://d]",
}

func TestRecords(t *testing.T) {
	for txt, want := range records {
		if got := fmt.Sprint(parseRecords(strings.Split(txt, "\n"))); got != want {
			t.Errorf("%q: got %s, want %s", txt, got, want)
		}
	}
}

func FuzzRecords(f *testing.F) {
	for txt := range records {
		f.Add(txt)
	}
	f.Fuzz(func(t *testing.T, txt string) {
		for i, u := range parseRecords([]string{txt}) {
			address := u.Scheme == "mailto" && strings.Count(u.Opaque, "@") == 1 && !strings.ContainsAny(u.Opaque, "\x00\r\n <>,")
			if i >= maxDestinations || !address && (u.Scheme != "https" || u.Host == "") {
				t.Errorf("destination %d is %q", i, u)
			}
		}
	})
}
