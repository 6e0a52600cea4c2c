package queue

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// localKey is the destination of all domains of this cluster.
const localKey = "!!local"

// isLocalDomain reports whether all of a domain's entries stay in the cluster. If the directory cannot
// be read, they take the way through the domain's MX hosts.
func (r *Runner) isLocalDomain(domain string) bool {
	if r.config().Local == nil {
		return false
	}
	location, err := r.config().Lookup.LocateDomain(domain)
	return location == lookup.Here && err == nil
}

// sendSplit sends an entry for one of the cluster's domains that is elsewhere or partly here. Each
// recipient goes where its address is now, wherever that was when the entry was made.
func (a *attempt) sendSplit(ctx context.Context) smtpclient.Outcome {
	var here, away []int
	for _, i := range a.pending {
		isHere, err := a.cfg.Lookup.IsDeliveredHere(a.entry.To[i].Address)
		if err != nil {
			a.r.afterError(a.key, err)
			return a.passOn("this node could not look up a recipient")
		}
		if isHere {
			here = append(here, i)
		} else {
			away = append(away, i)
		}
	}

	results := make([]smtpclient.Result, len(a.entry.To))
	a.sendToSome(ctx, here, a.sendLocal, results)
	o := a.sendToSome(ctx, away, a.sendAway, results)
	// The MX records may have moved here before the domain's location was changed.
	looped := slices.DeleteFunc(away, func(i int) bool { return !results[i].IsLoop() })
	a.sendToSome(ctx, looped, a.sendLocal, results)

	o.Results = nil
	for _, i := range a.pending {
		o.Results = append(o.Results, results[i])
	}
	return o
}

// sendToSome calls send for some of the pending recipients, and copies their results to results, which
// has an element for each recipient of the entry.
func (a *attempt) sendToSome(
	ctx context.Context, some []int, send func(context.Context) smtpclient.Outcome, results []smtpclient.Result,
) smtpclient.Outcome {
	if len(some) == 0 {
		return smtpclient.Outcome{}
	}
	all := a.pending
	a.pending = some
	defer func() { a.pending = all }()
	o := send(ctx)
	for k, i := range some {
		results[i] = o.Results[k]
	}
	return o
}

// appendMessage appends an entry's message to b.
func appendMessage(ctx context.Context, e *lookup.Entry, b []byte) ([]byte, error) {
	body, err := e.Open(ctx)
	if err != nil {
		return nil, err
	}
	b, err = body.AppendRange(b, 0, body.Size())
	return b, errors.Join(err, body.Close())
}

// sendLocal delivers an entry within the cluster. The operation ids derive from the entry,
// so an attempt that repeats a lost one stores nothing twice.
func (a *attempt) sendLocal(ctx context.Context) smtpclient.Outcome {
	const failure = "the queued message cannot be read, or its delivery was not permitted"
	e := a.entry
	raw, err := appendMessage(ctx, e, nil)
	if err != nil {
		a.r.afterError(a.key, err)
		return a.passOn(failure)
	}
	if err := a.commitPermit(ctx); err != nil {
		a.r.afterError(a.key, err)
		return a.passOn(failure)
	}
	o := smtpclient.Outcome{Results: make([]smtpclient.Result, len(a.pending))}
	for k, i := range a.pending {
		op := sha256.Sum256(append(e.ID[:], byte(i)))
		o.Results[k] = a.r.config().Local(cluster.OpID(op[:16]), e.From, e.To[i].Address, raw)
	}
	return o
}

// returnRedirected gives the account a message that it redirected without keeping a copy. A
// notice holds only the start of a message, so the rest would be lost.
func (n *senderNotice) returnRedirected(ctx context.Context) (*commit.Message, error) {
	raw, err := appendMessage(ctx, n.entry, []byte("X-Redirect-Failed: "+n.failure+"\r\n"))
	if err != nil {
		return nil, err
	}
	m, err := ingest.Message(raw)
	if err != nil {
		return nil, fmt.Errorf("index the returned message: %w", err)
	}
	return &m, nil
}
