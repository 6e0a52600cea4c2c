package queue

import (
	"cmp"
	"context"
	"strings"

	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// describeResults gives the results of an attempt their texts for the trace. A server that has
// seen the message may quote it.
func (a *attempt) describeResults(ctx context.Context, f *commit.Finished, o *smtpclient.Outcome) {
	if a.r.config().Commit.TraceFor() == 0 {
		return
	}
	var header []byte
	for k := range f.Results {
		result, r := &f.Results[k], &o.Results[k]
		text := cmp.Or(r.Reply, r.Code, "no reply")
		switch {
		case a.skipped != nil && result.Status == mailstore.Pending && result.Reply == a.entry.Replies[result.Index]:
			continue // nobody was asked
		case r.Remote == "" && r.Code == "5.7.1" && a.hop != nil && a.hop.name == localKey:
			text = "5.7.1 rejected by the recipient"
		case r.Remote != "" && (r.Status == smtpclient.Delivered || r.Stage == refusal.Data):
			var err error
			if header == nil {
				header, err = readStart(ctx, a.entry, trace.MaxHeader)
			}
			text = trace.HideSubject(text, header)
			if err != nil {
				text = r.Code + " (the reply is not kept here)"
			}
		case !r.FromRemote:
			text = strings.TrimSpace(r.Code + " " + r.Reply)
		}
		if result.Status == mailstore.Failed && r.Status != smtpclient.Failed {
			text = "given up after its lifetime: " + text
		}
		result.Note = text
	}
}
