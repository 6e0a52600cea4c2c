package dmarcrpt

import (
	"bytes"
	"compress/gzip"
	"encoding/xml"
	"fmt"
	"io"

	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/queue/report"
)

// The report of RFC 9990 appendix A. It lacks the namespace attribute, on which Debian 12's
// Mail::DMARC aborts, and uses only values that RFC 7489 has as well.
type (
	feedback struct {
		Version  string `xml:"version"`
		Metadata struct {
			Organization string `xml:"org_name"`
			Email        string `xml:"email"`
			ID           string `xml:"report_id"`
			Begin        int64  `xml:"date_range>begin"`
			End          int64  `xml:"date_range>end"`
		} `xml:"report_metadata"`
		Policy  published `xml:"policy_published"`
		Records []record  `xml:"record"`
	}
	published struct {
		Domain     string          `xml:"domain"`
		Policy     mailauth.Action `xml:"p"`
		Subdomains mailauth.Action `xml:"sp"`
		Missing    mailauth.Action `xml:"np"`
		DKIM       string          `xml:"adkim"`
		SPF        string          `xml:"aspf"`
		Discovery  string          `xml:"discovery_method"`
		Testing    string          `xml:"testing"`
	}
	record struct {
		IP           string          `xml:"row>source_ip"`
		Count        int64           `xml:"row>count"`
		Disposition  mailauth.Action `xml:"row>policy_evaluated>disposition"`
		DKIMAligned  string          `xml:"row>policy_evaluated>dkim"`
		SPFAligned   string          `xml:"row>policy_evaluated>spf"`
		Reason       *reason         `xml:"row>policy_evaluated>reason"`
		HeaderFrom   string          `xml:"identifiers>header_from"`
		EnvelopeFrom string          `xml:"identifiers>envelope_from"`
		DKIM         []dkimResult    `xml:"auth_results>dkim"`
		SPF          spfResult       `xml:"auth_results>spf"`
	}
	reason struct {
		Type    string `xml:"type"`
		Comment string `xml:"comment,omitempty"`
	}
	dkimResult struct {
		Domain   string          `xml:"domain"`
		Selector string          `xml:"selector"`
		Status   mailauth.Status `xml:"result"`
	}
	spfResult struct {
		Domain string          `xml:"domain"`
		Scope  string          `xml:"scope"`
		Status mailauth.Status `xml:"result"`
	}
)

func either(condition bool, yes, no string) string {
	if condition {
		return yes
	}
	return no
}

func (r *row) record(testing bool) record {
	out := record{
		IP:           r.IP,
		Count:        r.Count,
		Disposition:  r.Applied,
		HeaderFrom:   r.From,
		EnvelopeFrom: either(r.NullSender, "", r.SPF.Domain),
		DKIMAligned:  either(r.DKIMAligned, "pass", "fail"),
		SPFAligned:   either(r.SPFAligned, "pass", "fail"),
		SPF:          spfResult{r.SPF.Domain, "mfrom", r.SPF.Status},
	}
	switch {
	case r.passed():
	case r.Unsure:
		out.Reason = &reason{"other", "temporary DNS failure"}
	case r.Applied != r.Requested:
		out.Reason = &reason{Type: "local_policy"}
	case testing:
		out.Reason = &reason{"other", "the policy is in test mode"}
	}
	for _, k := range r.signatures() {
		if k.Status != "" {
			out.DKIM = append(out.DKIM, dkimResult(*k))
		}
	}
	return out
}

// buildLetter returns the report as mail. It shows the policy that the domain publishes now.
func buildLetter(p *mailauth.Record, from string, t report.Tally[row]) (report.Letter, error) {
	sender := report.Submitter(from)
	start, end := t.Period()
	f := feedback{
		Version: "1.0",
		Policy: published{
			Domain:     t.Domain,
			Policy:     p.Policy,
			Subdomains: p.Subdomains,
			Missing:    p.Missing,
			Discovery:  "treewalk",
			DKIM:       either(p.StrictDKIM, "s", "r"),
			SPF:        either(p.StrictSPF, "s", "r"),
			Testing:    either(p.Testing, "y", "n"),
		},
	}
	f.Metadata.Organization = sender
	f.Metadata.Email = from
	f.Metadata.ID = t.ID(from)
	f.Metadata.Begin = start.Unix()
	f.Metadata.End = end.Unix()
	for _, r := range t.Rows {
		f.Records = append(f.Records, r.record(p.Testing))
	}
	body, err := encodeGzipXML(f)
	if err != nil {
		return report.Letter{}, fmt.Errorf("encode the DMARC report: %w", err)
	}
	return report.Letter{
		Multipart: "multipart/mixed",
		Text:      "This is an aggregate DMARC report (RFC 9990) from " + sender + ".",
		Type:      "application/gzip",
		Extension: "xml.gz",
		Body:      body,
	}, nil
}

// encodeGzipXML returns the report as XML in gzip format.
func encodeGzipXML(f feedback) ([]byte, error) {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	if _, err := io.WriteString(z, xml.Header); err != nil {
		return nil, err
	}
	encoder := xml.NewEncoder(z)
	encoder.Indent("", " ")
	if err := encoder.Encode(f); err != nil {
		return nil, err
	}
	if err := z.Close(); err != nil {
		return nil, err
	}
	return b.Bytes(), nil
}
