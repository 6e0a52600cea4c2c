package report

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/boundary"
	"altmail.se/altmail/frontend/queue/domaintable"
)

// reportHour is the UTC hour from which yesterday is reported. Every node has had two
// chances to merge its counts by then.
const reportHour = 2

// sendReports sends yesterday's reports if this node is the leader.
func (r *Reporter[R]) sendReports(ctx context.Context) error {
	var first error
	for i := 0; i < domaintable.Count && r.cfg.Leader() && ctx.Err() == nil; i++ {
		first = cmp.Or(first, r.reportShard(ctx, i))
	}
	return first
}

func (r *Reporter[R]) reportShard(ctx context.Context, i int) error {
	day := dayOf(r.cfg.Now().Add(-reportHour*time.Hour)) - 1
	isDue := func(t Tally[R]) bool { return t.Day <= day }
	s, err := r.table.Read(i)
	if err != nil || !slices.ContainsFunc(s.Tallies, isDue) {
		return err
	}
	// Closing the day first fixes the content of its reports for every later leader.
	var due []Tally[R]
	evict := func(s *sums[R]) { s.evictNewest() }
	if err := r.table.Change(ctx, i, func(s *sums[R]) {
		r.expireCounts(s)
		s.Closed = max(s.Closed, day)
		due = slices.DeleteFunc(slices.Clone(s.Tallies), func(t Tally[R]) bool { return !isDue(t) })
	}, evict); err != nil || len(due) == 0 {
		return err
	}
	from, err := r.cfg.From()
	if err != nil {
		return err
	}
	var first error
	done := map[Subject][]*url.URL{} // with the destinations that await an upload
	for _, t := range due {
		var uploads []*url.URL
		err := boundary.Run(boundary.Reports, func() (err error) {
			uploads, err = r.mailReport(ctx, from, t)
			return err
		})
		first = cmp.Or(first, err)
		if err == nil {
			done[t.Subject] = uploads
		}
	}
	// An upload has no operation id, so only the node that removes a tally uploads it.
	if err := r.table.Change(ctx, i, func(s *sums[R]) {
		due = nil
		s.Tallies = slices.DeleteFunc(s.Tallies, func(t Tally[R]) bool {
			_, ok := done[t.Subject]
			if ok {
				due = append(due, t)
			}
			return ok
		})
	}, evict); err != nil {
		return err
	}
	var uploads errgroup.Group
	uploads.SetLimit(parallel)
	for _, t := range due {
		for _, to := range done[t.Subject] {
			upload := func() error { return r.kind.Upload(ctx, to, from, t) }
			uploads.Go(func() error { return boundary.Run(boundary.Reports, upload) })
		}
	}
	return cmp.Or(first, uploads.Wait())
}

// mailReport queues a report for the domain's mailto destinations and returns the others.
func (r *Reporter[R]) mailReport(ctx context.Context, from string, t Tally[R]) (uploads []*url.URL, err error) {
	req, incomplete := r.kind.Request(ctx, t.Domain)
	for _, to := range req.To {
		if to.Scheme != "mailto" {
			uploads = append(uploads, to)
			continue
		}
		sum := sha256.Sum256(fmt.Appendf(nil, "altmail %s 1 %s %d %s %s", r.kind.Name, r.cfg.Cluster, t.Day, t.Domain, to.Opaque))
		op := cluster.OpID(sum[:16])
		letter, err := req.Compose(from, t)
		if err != nil {
			return nil, err
		}
		err = r.cfg.Send(ctx, op, from, to.Opaque, r.buildMessage(letter, t.Subject, op, from, to.Opaque))
		if err != nil {
			return nil, err
		}
	}
	return uploads, incomplete
}

// Letter holds the parts of a report mail that depend on its kind.
type Letter struct {
	Fields    []string // further header fields
	Multipart string   // the media type of the message
	Text      string   // one line for human readers
	// The attachment.
	Type, Extension string
	Body            []byte
}

// Submitter returns the domain of the address that reports come from.
func Submitter(from string) string { return from[strings.LastIndexByte(from, '@')+1:] }

// Period returns the first and the last second of the day.
func (s Subject) Period() (start, end time.Time) {
	start = time.Unix(s.Day*86400, 0).UTC()
	return start, start.Add(24*time.Hour - time.Second)
}

// ID returns the report's unique name.
func (s Subject) ID(from string) string {
	start, _ := s.Period()
	return start.Format("20060102") + "." + s.Domain + "@" + Submitter(from)
}

// buildMessage returns a report as mail (RFC 8460 section 5.3, RFC 9990).
func (r *Reporter[R]) buildMessage(l Letter, s Subject, op cluster.OpID, from, to string) []byte {
	start, end := s.Period()
	sender := Submitter(from)
	lines := slices.Concat([]string{
		"Date: " + r.cfg.Now().UTC().Format(time.RFC1123Z),
		"From: <" + from + ">",
		"To: <" + to + ">",
		"Subject: Report Domain: " + s.Domain,
		" Submitter: " + sender,
		" Report-ID: <" + s.ID(from) + ">",
		fmt.Sprintf("Message-ID: <%s.%x@%s>", r.kind.Name, op, sender),
	}, l.Fields, []string{
		"Auto-Submitted: auto-generated",
		"MIME-Version: 1.0",
		"Content-Type: " + l.Multipart + `; boundary="=_report"`,
		"",
		"--=_report",
		"Content-Type: text/plain; charset=utf-8",
		"",
		l.Text,
		"",
		"--=_report",
		"Content-Type: " + l.Type,
		"Content-Transfer-Encoding: base64",
		"Content-Disposition: attachment;",
		fmt.Sprintf(` filename="%s!%s!%d!%d.%s"`, sender, s.Domain, start.Unix(), end.Unix(), l.Extension),
		"",
	})
	for chunk := range slices.Chunk(l.Body, 57) {
		lines = append(lines, base64.StdEncoding.EncodeToString(chunk))
	}
	return []byte(strings.Join(append(lines, "--=_report--", ""), "\r\n"))
}
