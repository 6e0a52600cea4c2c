package report

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/message/notice"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/mailstore/address"
)

// reportHour is the UTC hour from which yesterday is reported. Every node has had two
// chances to merge its counts by then.
const reportHour = 2

// sendReports sends yesterday's reports if this node is the leader. A shard that fails holds up
// no other. The failures of other domains' servers are tolerated.
func (r *Reporter[R]) sendReports(ctx context.Context) error {
	shards := job.NewBatch(ctx, "shard", 0) // Step has a timeout
	for i := range domaintable.Count {
		if !r.cfg.Leader() || ctx.Err() != nil {
			break
		}
		shards.Do(i, func(ctx context.Context) error { return r.reportShard(ctx, i) })
	}
	return shards.Err()
}

// reportShard sends the reports of one shard that are due, and removes their tallies.
func (r *Reporter[R]) reportShard(ctx context.Context, i int) error {
	due, err := r.closeDay(ctx, i)
	if err != nil {
		return err
	}
	if len(due) == 0 {
		return nil
	}
	from, err := FindSender(ctx, r.cfg.Store.Lookup)
	if err != nil {
		return err
	}

	// A report that cannot be mailed keeps its tally, and holds up no other.
	mailed, mailErr := r.mailReports(ctx, from, due)
	// An upload has no operation id, so only the node that removes a tally uploads it.
	removed, err := r.removeTallies(ctx, i, mailed)
	if err != nil {
		return err
	}
	return errors.Join(mailErr, job.Tolerate(r.uploadReports(ctx, from, removed, mailed)))
}

// closeDay returns the tallies of a shard that are due. It first closes their day, which fixes
// the content of the reports for every later leader.
func (r *Reporter[R]) closeDay(ctx context.Context, i int) ([]Tally[R], error) {
	day := dayOf(r.cfg.Groups.ClusterTime().Add(-reportHour*time.Hour)) - 1
	isDue := func(t Tally[R]) bool { return t.Day <= day }
	shard, err := r.table.Read(i)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(shard.Tallies, isDue) {
		return nil, nil
	}
	var due []Tally[R]
	err = r.changeShard(ctx, i, func(s *sums[R]) {
		r.expireCounts(s)
		s.Closed = max(s.Closed, day)
		due = slices.DeleteFunc(slices.Clone(s.Tallies), func(t Tally[R]) bool { return !isDue(t) })
	})
	if err != nil {
		return nil, err
	}
	return due, nil
}

// changeShard edits a shard, and drops its newest tallies if it becomes too large.
func (r *Reporter[R]) changeShard(ctx context.Context, i int, edit func(*sums[R])) error {
	return r.table.Change(ctx, i, edit, func(s *sums[R]) { s.evictNewest() })
}

// mailedReports maps each report that was mailed to its destinations that await an upload.
type mailedReports map[Subject][]*url.URL

// mailReports mails all reports that it can. It returns those, also with an error.
func (r *Reporter[R]) mailReports(ctx context.Context, from string, due []Tally[R]) (mailedReports, error) {
	reports := job.NewBatch(ctx, "report", domainLimit)
	mailed := mailedReports{}
	for i, t := range due {
		reports.Do(i, func(ctx context.Context) error {
			return boundary.Run(boundary.Reports, func() error {
				uploads, err := r.mailReport(ctx, from, t)
				if err != nil {
					return err
				}
				mailed[t.Subject] = uploads
				return nil
			})
		})
	}
	return mailed, reports.Err()
}

// removeTallies removes the tallies of mailed reports from a shard, and returns those that it found.
func (r *Reporter[R]) removeTallies(ctx context.Context, i int, mailed mailedReports) ([]Tally[R], error) {
	var removed []Tally[R]
	err := r.changeShard(ctx, i, func(s *sums[R]) {
		removed = nil
		s.Tallies = slices.DeleteFunc(s.Tallies, func(t Tally[R]) bool {
			_, ok := mailed[t.Subject]
			if ok {
				removed = append(removed, t)
			}
			return ok
		})
	})
	if err != nil {
		return nil, err
	}
	return removed, nil
}

// uploadReports sends reports to their destinations that are no mail addresses.
func (r *Reporter[R]) uploadReports(ctx context.Context, from string, tallies []Tally[R], mailed mailedReports) error {
	var uploads errgroup.Group
	uploads.SetLimit(parallel)
	for _, t := range tallies {
		for _, to := range mailed[t.Subject] {
			upload := func() error { return r.kind.Upload(ctx, to, from, t) }
			uploads.Go(func() error { return boundary.Run(boundary.Reports, upload) })
		}
	}
	return uploads.Wait()
}

// mailReport queues a report for the domain's mailto destinations and returns the others.
func (r *Reporter[R]) mailReport(ctx context.Context, from string, t Tally[R]) (uploads []*url.URL, err error) {
	// Slow name servers of the domain must not look like a hang of this node.
	dnsCtx, cancel := context.WithTimeout(ctx, domainLimit/2)
	defer cancel()
	req, incomplete := r.kind.Request(dnsCtx, t.Domain)
	for _, to := range req.To {
		if to.Scheme != "mailto" {
			uploads = append(uploads, to)
			continue
		}
		name := fmt.Appendf(nil, "altmail %s 1 %s %d %s %s", r.kind.Name, r.cfg.Cluster, t.Day, t.Domain, to.Opaque)
		sum := sha256.Sum256(name)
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
	return uploads, job.Tolerate(incomplete)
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
func Submitter(from string) string {
	_, domain, _ := address.Cut(from)
	return domain
}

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
	header := notice.Header{
		From:      "<" + from + ">",
		To:        "<" + to + ">",
		Subject:   fmt.Sprintf("Report Domain: %s Submitter: %s Report-ID: <%s>", s.Domain, sender, s.ID(from)),
		Date:      r.cfg.Groups.ClusterTime().UTC(),
		MessageID: fmt.Sprintf("%s.%x@%s", r.kind.Name, op, sender),
	}
	for _, field := range l.Fields {
		header.Fields += field + "\r\n"
	}
	lines := []string{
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
	}
	const bytesPerLine = 57 // they take 76 characters in base64
	for chunk := range slices.Chunk(l.Body, bytesPerLine) {
		lines = append(lines, base64.StdEncoding.EncodeToString(chunk))
	}
	return append(header.Format(), strings.Join(append(lines, "--=_report--", ""), "\r\n")...)
}
