package tlsrpt

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/queue/report"
)

const (
	mediaType = "application/tlsrpt+gzip"
	// maxDestinations limits the traffic that a domain can direct at others.
	maxDestinations = 3
)

var (
	hostName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,241}$`)
	mailbox  = regexp.MustCompile("^[A-Za-z0-9.!#$&'*+/=?^_`{|}~-]{1,64}@[A-Za-z0-9][A-Za-z0-9.-]{0,252}$")
)

// parseRecords returns the usable destinations in a domain's TXT records (RFC 8460
// section 3). The Opaque field of a mailto destination is its decoded address.
func parseRecords(txt []string) (to []*url.URL) {
	var records []string
	for _, s := range txt {
		if version, fields, _ := strings.Cut(s, ";"); strings.TrimRight(version, " \t") == "v=TLSRPTv1" {
			records = append(records, fields)
		}
	}
	if len(records) != 1 {
		return nil
	}
	for field := range strings.SplitSeq(records[0], ";") {
		list, ok := strings.CutPrefix(strings.TrimSpace(field), "rua=")
		if !ok {
			continue
		}
		for uri := range strings.SplitSeq(list, ",") {
			u := parseDestination(strings.TrimSpace(uri))
			if u == nil || len(to) == maxDestinations {
				continue
			}
			if !slices.ContainsFunc(to, func(v *url.URL) bool { return *u == *v }) {
				to = append(to, u)
			}
		}
	}
	return to
}

func parseDestination(uri string) *url.URL {
	u, err := url.Parse(uri)
	if err != nil || len(uri) > 1024 {
		return nil
	}
	if u.Scheme == "https" && u.User == nil && hostName.MatchString(u.Hostname()) {
		return u
	}
	if u.Scheme != "mailto" {
		return nil
	}
	address, err := url.PathUnescape(u.Opaque)
	if err != nil || !mailbox.MatchString(address) {
		return nil
	}
	return &url.URL{Scheme: "mailto", Opaque: address}
}

// The report of RFC 8460 section 4.4.
type (
	document struct {
		Organization string `json:"organization-name"`
		Range        struct {
			Start time.Time `json:"start-datetime"`
			End   time.Time `json:"end-datetime"`
		} `json:"date-range"`
		Contact  string    `json:"contact-info"`
		ID       string    `json:"report-id"`
		Policies []*result `json:"policies"`
	}
	result struct {
		Policy struct {
			Type    string   `json:"policy-type"`
			Strings []string `json:"policy-string,omitempty"`
			Domain  string   `json:"policy-domain"`
			MX      []string `json:"mx-host,omitempty"`
		} `json:"policy"`
		Summary struct {
			Successes int64 `json:"total-successful-session-count"`
			Failures  int64 `json:"total-failure-session-count"`
		} `json:"summary"`
		Failures []failure `json:"failure-details,omitempty"`
	}
	failure struct {
		Type        string `json:"result-type"`
		SendingIP   string `json:"sending-mta-ip,omitempty"`
		MX          string `json:"receiving-mx-hostname,omitempty"`
		ReceivingIP string `json:"receiving-ip,omitempty"`
		Count       int64  `json:"failed-session-count"`
	}
)

// encodeGzipJSON returns the report as JSON in gzip format.
func encodeGzipJSON(from string, t tally) ([]byte, error) {
	rep := document{Organization: report.Submitter(from), Contact: from, ID: t.ID(from)}
	rep.Range.Start, rep.Range.End = t.Period()
	results := map[[2]string]*result{}
	for _, one := range t.Rows {
		key := [2]string{one.Type, one.Policy}
		res := results[key]
		if res == nil {
			res = new(result)
			res.Policy.Type = one.Type
			res.Policy.Domain = t.Domain
			for line := range strings.Lines(one.Policy) {
				res.Policy.Strings = append(res.Policy.Strings, strings.TrimSpace(line))
				if mx, ok := strings.CutPrefix(line, "mx:"); ok {
					res.Policy.MX = append(res.Policy.MX, strings.TrimSpace(mx))
				}
			}
			results[key] = res
			rep.Policies = append(rep.Policies, res)
		}
		if one.Failure == "" {
			res.Summary.Successes += one.Count
			continue
		}
		res.Summary.Failures += one.Count
		res.Failures = append(res.Failures, failure{one.Failure, one.SendingIP, one.MX, one.ReceivingIP, one.Count})
	}
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	if err := json.NewEncoder(z).Encode(rep); err != nil {
		return nil, fmt.Errorf("encode the TLS report: %w", err)
	}
	if err := z.Close(); err != nil {
		return nil, fmt.Errorf("compress the TLS report: %w", err)
	}
	return b.Bytes(), nil
}

// buildLetter returns the report as mail (RFC 8460 section 5.3).
func buildLetter(from string, t tally) (report.Letter, error) {
	body, err := encodeGzipJSON(from, t)
	if err != nil {
		return report.Letter{}, err
	}
	sender := report.Submitter(from)
	return report.Letter{
		Fields:    []string{"TLS-Report-Domain: " + t.Domain, "TLS-Report-Submitter: " + sender, "TLS-Required: No"},
		Multipart: "multipart/report; report-type=tlsrpt",
		Text:      "This is an aggregate TLS report (RFC 8460) from " + sender + ".",
		Type:      mediaType,
		Extension: "json.gz",
		Body:      body,
	}, nil
}
