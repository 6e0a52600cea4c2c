package audit

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/state/directory"
)

// Head names a record and, by its hash, everything before it. One that is kept
// where no node can reach it proves later that nothing up to there was changed.
type Head struct {
	Seq  uint64
	Hash directory.AuditHash
}

func (h Head) String() string { return fmt.Sprintf("%d:%x", h.Seq, h.Hash[:]) }

// MarshalText writes the text form.
func (h Head) MarshalText() ([]byte, error) { return []byte(h.String()), nil }

// UnmarshalText reads the text form.
func (h *Head) UnmarshalText(b []byte) (err error) {
	*h, err = ParseHead(string(b))
	return err
}

// ErrHead means that a text is no head of an audit log.
var ErrHead = errors.New("invalid head: expected a number, a colon and 64 hexadecimal digits, as printed by altmail audit verify")

// ParseHead reads what String wrote.
func ParseHead(s string) (h Head, err error) {
	n, x, _ := strings.Cut(s, ":")
	h.Seq, err = strconv.ParseUint(n, 10, 64)
	if err != nil {
		return Head{}, ErrHead
	}
	b, err := hex.DecodeString(x)
	if err != nil || len(b) != len(h.Hash) {
		return Head{}, ErrHead
	}
	copy(h.Hash[:], b)
	return h, nil
}

// Verdict is the result of comparing a log with a head kept elsewhere.
type Verdict string

// The verdicts.
const (
	Intact  Verdict = "holds"   // nothing up to it was changed
	Differs Verdict = "differs" // another record has its number
	Ends    Verdict = "ends"    // the log ends before it
	Dropped Verdict = "dropped" // it is older than the retained records
	Lost    Verdict = "lost"    // the cluster was recovered or restored to before it
)

// Copy is the result of verifying one node's copy of the log.
type Copy struct {
	Node cluster.NodeID `json:"-"`
	Err  error          `json:"-"` // it did not answer
	// End is the newest record, with the hash that follows from all before it.
	End  Head     `json:"end"`
	Bad  []string `json:"bad,omitempty"` // each names a record
	Kept Verdict  `json:"kept,omitempty"`

	Records uint64 `json:"records"`
	Base    uint64 `json:"base"`  // the newest record that was dropped
	Early   uint64 `json:"early"` // dropped before their time, for lack of room
	Days    uint64 `json:"days"`  // how long records are kept
}

// askTimeout bounds the question to another node, which reads its whole log.
const askTimeout = 20 * time.Second

// question is the request that a verifying node sends to the others.
type question struct {
	// To is the asking node's newest record. The responding node has it too, and reports
	// on its log up to that record.
	To   *uint64 `json:"to,omitempty"`
	Kept *Head   `json:"kept,omitempty"`
}

// Verify follows the chain of every node's copy of the log from the checkpoint
// to the end, opens each record, and compares with a head that was kept
// elsewhere, if one is given. This node's copy comes first. Copies whose End
// differs from it have another history.
func (l *Log) Verify(ctx context.Context, kept *Head) ([]Copy, error) {
	if err := l.sync(ctx); err != nil {
		return nil, err
	}
	own, err := l.verifyLocalCopy(ctx, question{Kept: kept})
	if err != nil {
		return nil, err
	}
	out := []Copy{own}
	if l.c.Peers == nil {
		return out, nil
	}
	q, err := json.Marshal(question{To: &own.End.Seq, Kept: kept})
	if err != nil {
		return nil, err
	}
	members := l.c.Groups.Others(cluster.Directory)
	out = append(out, make([]Copy, len(members))...)
	var wg sync.WaitGroup
	for i, id := range members {
		wg.Go(func() {
			c := &out[i+1]
			c.Err = l.askMember(ctx, id, q, c)
			c.Node = id
		})
	}
	wg.Wait()
	return out, nil
}

// askMember sends an encoded question to another node, and decodes its answer into c.
func (l *Log) askMember(ctx context.Context, id cluster.NodeID, question []byte, c *Copy) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	answer, err := l.c.Peers.Call(ctx, id, cluster.MethodAudit, question)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(answer, c); err != nil {
		return fmt.Errorf("malformed audit reply: %w", err)
	}
	return nil
}

// serveCall answers another node's question.
func (l *Log) serveCall(ctx context.Context, _ cluster.NodeID, req []byte) ([]byte, error) {
	var q question
	if err := json.Unmarshal(req, &q); err != nil {
		return nil, fmt.Errorf("malformed audit request: %w", err)
	}
	if err := l.sync(ctx); err != nil {
		return nil, err
	}
	c, err := l.verifyLocalCopy(ctx, q)
	if err != nil {
		return nil, err
	}
	return json.Marshal(c)
}

// maxBad limits the number of reported faults.
const maxBad = 100

// verifyLocalCopy reads this node's copy.
func (l *Log) verifyLocalCopy(ctx context.Context, q question) (c Copy, err error) {
	key, err := l.c.Ring.AuditKey()
	if err != nil {
		return c, err
	}
	r := l.c.Directory.Read()
	defer func() { err = errors.Join(err, r.Close()) }()
	h, err := r.AuditHead()
	if err != nil {
		return c, err
	}
	c = Copy{
		Node:    l.c.Self,
		End:     Head{h.Base, h.BaseHash},
		Records: h.Records,
		Base:    h.Base,
		Early:   h.Early,
		Days:    h.Keep() / uint64((24 * time.Hour).Milliseconds()),
	}
	k := keptHead{head: q.Kept}
	k.compareRecord(c.End, Dropped)
	var unread []string
	faults, err := r.VerifyAudit(func(row *directory.AuditRow) error {
		at := Head{row.Seq, row.Hash}
		if q.To == nil || row.Seq <= *q.To { // others may have more by now
			c.End = at
		}
		rec, err := openRecord(key, row)
		if err != nil && len(unread) < maxBad {
			unread = append(unread, fmt.Sprintf("cannot decrypt record %d: %v", row.Seq, err))
		}
		if rec.Mark {
			k.compareRecord(at, Lost)
		} else {
			k.compareRecord(at, Differs)
		}
		return ctx.Err()
	})
	for _, f := range faults {
		c.Bad = append(c.Bad, f.String())
	}
	c.Bad = append(c.Bad, unread...)
	c.Bad = c.Bad[:min(len(c.Bad), maxBad)]
	c.Kept = k.standing()
	return c, err
}

// keptHead looks for a head that was kept elsewhere among the records.
type keptHead struct {
	head  *Head
	found Verdict
}

// compareRecord is called for the checkpoint and then each record in order. The first one that
// is not before the head decides the result, which is beyond if its number is greater
// than the head's.
func (k *keptHead) compareRecord(at Head, beyond Verdict) {
	if k.head == nil || k.found != "" || at.Seq < k.head.Seq {
		return
	}
	switch {
	case at == *k.head:
		k.found = Intact
	case at.Seq == k.head.Seq:
		k.found = Differs
	default:
		k.found = beyond
	}
}

func (k *keptHead) standing() Verdict {
	if k.head != nil && k.found == "" {
		return Ends
	}
	return k.found
}
