package queue

import (
	"bytes"
	"io"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// applyRewrite makes m send a forwarded message with the envelope's Rewrite, if it has one.
// body holds the envelope's prefix and the stored message, m.Size bytes together.
func applyRewrite(m *smtpclient.Message, e *mailstore.Envelope, body io.ReaderAt) {
	r := e.Rewrite
	size := m.Size
	if r == nil {
		return
	}
	m.Size += int64(len(r.Fields) + len(r.Renamed)*len(mailstore.RenamedPrefix))
	m.Open = func() (io.ReadCloser, error) {
		start := int64(len(e.Prefix))
		parts := []io.Reader{bytes.NewReader(e.Prefix), bytes.NewReader(r.Fields)}
		done := start
		for _, offset := range r.Renamed {
			before := io.NewSectionReader(body, done, start+offset-done)
			parts = append(parts, before, strings.NewReader(mailstore.RenamedPrefix))
			done = start + offset
		}
		parts = append(parts, io.NewSectionReader(body, done, size-done))
		return io.NopCloser(io.MultiReader(parts...)), nil
	}
}

// maxAuthorScan bounds the bytes that are searched for From. SMTP accepts no larger header.
const maxAuthorScan = 1 << 20

// wouldVouch reports whether SPF for this node's EHLO name would authenticate the author of a
// forwarded bounce (RFC 7208 section 2.4). Nobody may send as somebody else (P11). The accepting
// node has checked the local domains, but it does not know the names of the other nodes.
func (r *Runner) wouldVouch(e *lookup.Entry, body *lookup.Body) (bool, error) {
	if e.Forwarded == "" || e.From != "" {
		return false, nil
	}
	header, err := body.AppendRange(nil, 0, maxAuthorScan)
	if err != nil {
		return false, err
	}
	for _, field := range message.LookupAll(header, "From") {
		for name := range message.NamedDomains(field) {
			org := address.FindOrganization(address.FindDomain("x@" + name))
			isOwn := func(hello string) bool {
				return hello != "" && address.FindOrganization(strings.ToLower(hello)) == org
			}
			if !isOwn(r.config().Host) && !slices.ContainsFunc(r.config().HelloNames, isOwn) {
				continue
			}
			local, err := r.config().Lookup.HasOrganization(org)
			if err != nil {
				return false, err
			}
			if !local {
				return true, nil
			}
		}
	}
	return false, nil
}
