// Package dmarcrpt sends DMARC aggregate reports (RFC 9990): one per policy domain and UTC
// day, from the sums of all nodes. Package report collects and sends them.
package dmarcrpt

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/queue/report"
)

// A report must fit into a shard. Half of its room is kept for failures, which a domain
// needs more than further passes.
const (
	reportBytes = 40 << 10
	passBytes   = reportBytes / 2
)

// check is the result of SPF or of one signature. The JSON names of all types are frozen.
type check struct {
	Domain   string          `json:"d,omitempty"`
	Selector string          `json:"s,omitempty"`
	Status   mailauth.Status `json:"r"`
}

// source is the part of a result that a report shows.
type source struct {
	IP          string          `json:"ip"`
	From        string          `json:"from"`
	Requested   mailauth.Action `json:"want,omitempty"`
	Applied     mailauth.Action `json:"did"`
	SPFAligned  bool            `json:"aspf,omitempty"`
	DKIMAligned bool            `json:"adkim,omitempty"`
	NullSender  bool            `json:"null,omitempty"`
	Unsure      bool            `json:"unsure,omitempty"` // DNS failed
	SPF         check           `json:"spf"`
	// A forwarder's signature and the author's two.
	DKIM1 check `json:"k1,omitzero"`
	DKIM2 check `json:"k2,omitzero"`
	DKIM3 check `json:"k3,omitzero"`
}

type row struct {
	source
	Count int64 `json:"n"`
}

// Events returns the number of messages.
func (r row) Events() int64 { return r.Count }

func (s *source) passed() bool { return s.SPFAligned || s.DKIMAligned }

func (s *source) signatures() [3]*check { return [...]*check{&s.DKIM1, &s.DKIM2, &s.DKIM3} }

// maxJSONSize returns an upper bound for the bytes of a row in JSON.
func (s *source) maxJSONSize() int {
	n := 150 + len(s.IP) + len(s.From) + len(s.SPF.Domain)
	for _, k := range s.signatures() {
		if k.Status != "" {
			n += 40 + len(k.Domain) + len(k.Selector)
		}
	}
	return n
}

// addRow adds one to rows, and reports whether it had room.
func addRow(rows []row, one row, grow bool) ([]row, bool) {
	size := one.maxJSONSize()
	for i := range rows {
		if rows[i].source == one.source {
			rows[i].Count += one.Count
			return rows, true
		}
		size += rows[i].maxJSONSize()
	}
	if !grow || size > reportBytes || (one.passed() && size > passBytes) {
		return rows, false
	}
	return append(rows, one), true
}

// Reporter counts a node's messages and, on the leader, sends the reports.
type Reporter struct{ *report.Reporter[row] }

// New returns a Reporter. The caller runs StepHourly as a job, and calls Flush at shutdown.
func New(cfg report.Config, resolver *dns.Resolver) *Reporter {
	request := func(ctx context.Context, domain string) (req report.Request[row], err error) {
		record, to, err := mailauth.Destinations(ctx, resolver, domain)
		for _, address := range to {
			req.To = append(req.To, &url.URL{Scheme: "mailto", Opaque: address})
		}
		req.Compose = func(from string, t report.Tally[row]) (report.Letter, error) {
			return buildLetter(record, from, t)
		}
		return req, err
	}
	return &Reporter{report.New(cfg, report.Kind[row]{Name: "dmarcrpt", Add: addRow, Request: request})}
}

// Observe counts a message in memory. result.WantsReport must be true.
func (r *Reporter) Observe(result *mailauth.Result, applied mailauth.Action) {
	d := &result.DMARC
	s := source{
		IP:          result.Client.String(),
		From:        result.From,
		Requested:   d.Disposition,
		Applied:     applied,
		SPFAligned:  d.SPFAligned,
		DKIMAligned: d.DKIMAligned,
		NullSender:  result.SPF.Helo,
		Unsure:      d.Status == mailauth.TempError,
		SPF:         check{Domain: result.SPF.Domain, Status: result.SPF.Status},
	}
	// Valid signatures come first, and then those of the author.
	rank := func(k mailauth.Signature) (n int) {
		if k.Status != mailauth.Pass {
			n = 2
		}
		if k.Domain != result.From && k.Domain != d.Record.Domain {
			n++
		}
		return n
	}
	signatures := slices.DeleteFunc(slices.Clone(result.DKIM), func(k mailauth.Signature) bool { return k.Domain == "" })
	slices.SortStableFunc(signatures, func(a, b mailauth.Signature) int { return cmp.Compare(rank(a), rank(b)) })
	for i, slot := range s.signatures() {
		if i < len(signatures) {
			// The copies do not keep the whole field in memory.
			k := &signatures[i]
			*slot = check{strings.Clone(k.Domain), strings.Clone(k.Selector), k.Status}
		}
	}
	r.Count(d.Record.Domain, row{s, 1})
}
