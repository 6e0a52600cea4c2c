package commit

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxFiltered bounds the bytes that outcomes add to a part, and maxExtra their bodies.
	// With maxPartBytes they fit into one entry.
	maxFiltered = 240 << 10
	maxExtra    = 500
	// maxRuns is how often the filters of a part run. The last outcome is applied without
	// its conditions.
	maxRuns = 5
)

var errStale = fmt.Errorf("%w: a command was built for another state", cluster.ErrUnavailable)

// Filter decides what happens to a message for one recipient.
type Filter interface {
	// Run returns the version from lookup.Account.ActiveScript and the script's outcome,
	// which is nil for the plain copy. Run is called again if apply finds another version,
	// or another result of a Check. Its error becomes the recipient's.
	Run(ctx context.Context, f *FilterRun) (version uint64, o *Outcome, err error)
}

// Outcome is applied by one log entry. Without Copies and Effects, it discards the message.
type Outcome struct {
	Checks  []Check
	Copies  []Copy
	Effects []Effect
	// IsStored is set if the account has the message already, so that an Outcome without Copies loses nothing.
	IsStored bool
	// IsForwarded is set if the message has been forwarded already. Recipient.Forward is then left out.
	IsForwarded bool
}

// Mark is a key in the account's memory; see lookup.Account.Remembered.
type Mark struct {
	Key string
	For time.Duration // how long to remember it; 0 means that it is not written
}

// Check is a condition of an Outcome.
type Check struct {
	Mark
	Seen bool
}

// Copy is one stored copy.
type Copy struct {
	Mailbox string // as in Recipient
	// Create makes the mailbox with Use, and its superiors, if they are missing.
	Create   bool
	Use      mailstore.SpecialUse
	Flags    mailstore.Flags
	Keywords []string
	Message  *Message // nil means the delivered message
}

// Effect is a redirect, a reply or a notice. Apply skips it if Once has a key that is
// remembered, or if the queue refuses it. If it skips a redirect and the Outcome
// has no Copies, the recipient gets the plain copy.
type Effect struct {
	Once    Mark
	Send    *Outgoing // may be nil; Forwarded or Automatic is set
	Message *Message  // what to send; nil means the delivered message
	Copy    *Copy     // may be nil
}

// FilterRun is one call of a Filter.
type FilterRun struct {
	Account *lookup.Account
	// Again is set after apply has refused an outcome. The node's state and its time are
	// then current.
	Again bool
	// Note is set by the Filter. It explains the decision in the trace, and quotes nothing of the message.
	Note string

	redirects bool // the outcome keeps no copy and sends the message on
	writer    *Writer
	op        cluster.OpID
	s         *sealed
	r         *Recipient
	messages  []*Message // the further ones of the outcome
	bodies    []*sealed  // by index in messages
	contents  []*Message
}

// Reserve accounts for a further message of n bytes and its sealed form until the
// delivery ends. It returns mailstore.ErrTooBig if the delivery needs too much, and
// cluster.ErrUnavailable if the node is short of memory at present.
func (f *FilterRun) Reserve(n int) error {
	size := 2 * int64(n)
	m := f.writer.memory
	if f.s.extra.Load()+size > m.max/2 {
		return mailstore.ErrTooBig
	}
	if !m.tryReserve(size) {
		return fmt.Errorf("%w: no memory for an edited message", cluster.ErrUnavailable)
	}
	f.s.extra.Add(size)
	return nil
}

// run calls the filter and adds its outcome to the item. An outcome that cannot be stored leaves
// the plain copy.
func (f *FilterRun) run(ctx context.Context, it *item, available int) error {
	version, o, err := f.r.Filter.Run(ctx, f)
	it.to.Scripts = &version
	if err != nil {
		return err
	}
	o = f.addForward(o)
	if o == nil {
		return nil
	}
	if err := errors.Join(f.keepIfHeld(o), f.keepIfInboxExhausted(o)); err != nil {
		return err
	}
	filtered, err := f.encodeOutcome(o)
	for _, s := range f.bodies {
		s.wipeKey()
	}
	if err != nil {
		f.reportUnapplied(err)
		return nil
	}
	size := proto.Size(filtered)
	if size > available {
		f.reportUnapplied(cluster.ErrTooLarge)
		return nil
	}
	f.redirects = len(o.Copies) == 0 && slices.ContainsFunc(o.Effects, Effect.IsRedirect)
	it.to.Filtered = filtered
	it.size = size
	it.extra = f.bodies
	return nil
}

// reportUnapplied logs and traces why the recipient gets the plain copy in place of the outcome.
func (f *FilterRun) reportUnapplied(err error) {
	f.writer.cfg.Logger.Warn("could not apply a Sieve script's actions; the message is kept",
		"account", f.Account.ID(), "err", err)
	f.Note = "the script's actions could not be applied"
	if out := f.r.Forward; out != nil && out.filtered {
		out.Err = err
	}
}

func (f *FilterRun) plainCopy() []Copy { return []Copy{{Mailbox: f.r.Mailbox}} }

// IsRedirect reports whether the effect sends the delivered message on.
func (e Effect) IsRedirect() bool { return e.Send != nil && !e.Send.Automatic }

// addForward makes the recipient's forwarded copy an Effect if the outcome, which may be
// nil, keeps no copy. Apply then keeps the message if the queue leaves out a target.
func (f *FilterRun) addForward(o *Outcome) *Outcome {
	out := f.r.Forward
	if out == nil {
		return o
	}
	if o != nil && o.IsForwarded {
		out.filtered = true // it gets no command of its own either
		return o
	}
	discards := o != nil && len(o.Copies) == 0 && !o.IsStored
	if !out.filtered {
		if !discards {
			return o
		}
		if f.Again {
			o.Copies = f.plainCopy() // the forward has its own command already, which may fail
			return o
		}
	}
	if o == nil {
		o = &Outcome{Copies: f.plainCopy()}
	}
	out.filtered = true
	out.Sole = discards
	o.Effects = append(o.Effects, Effect{Send: out})
	return o
}

// keepIfHeld gives a frozen account a copy of a message that it only redirects. Its
// entries wait for the operator, who may delete them with those of a thief.
func (f *FilterRun) keepIfHeld(o *Outcome) error {
	if len(o.Copies) > 0 || !slices.ContainsFunc(o.Effects, Effect.IsRedirect) {
		return nil
	}
	s, err := f.Account.Sending(f.writer.cfg.Now())
	if err != nil {
		return err
	}
	if s.Frozen == mailstore.NotHeld {
		return nil
	}
	o.Copies = f.plainCopy()
	for _, e := range o.Effects {
		if e.Send != nil {
			e.Send.Sole = false
		}
	}
	return nil
}

// keepIfInboxExhausted adds the plain copy if INBOX, where copies for missing mailboxes
// go, is about to run out of UIDs. Apply refuses a delivery only if its plain copy has no
// place.
func (f *FilterRun) keepIfInboxExhausted(o *Outcome) error {
	const margin = 1 << 20 // for what this node has not applied yet
	if f.r.Mailbox == "" || len(o.Copies) == 0 {
		return nil
	}
	inbox, err := f.Account.Mailbox(lookup.Inbox)
	if err != nil {
		return err
	}
	if inbox.UIDNext > math.MaxUint32-margin {
		o.Copies = append(o.Copies, f.plainCopy()...)
	}
	return nil
}

func (f *FilterRun) encodeOutcome(o *Outcome) (*commandpb.Filtered, error) {
	out := &commandpb.Filtered{}
	for _, c := range o.Checks {
		m := f.encodeMark(c.Mark)
		m.Seen = &c.Seen
		out.Checks = append(out.Checks, m)
	}
	for i := range o.Copies {
		c, err := f.addCopy(out, &o.Copies[i], f.r.Prefix)
		if err != nil {
			return nil, err
		}
		out.Copies = append(out.Copies, c)
	}
	for _, e := range o.Effects {
		effect, err := f.encodeEffect(out, e)
		if err != nil {
			return nil, err
		}
		out.Effects = append(out.Effects, effect)
	}
	return out, nil
}

// encodeEffect encodes an effect. The content of its copy may be added to out; see addCopy.
func (f *FilterRun) encodeEffect(out *commandpb.Filtered, e Effect) (*commandpb.Filtered_Effect, error) {
	effect := &commandpb.Filtered_Effect{}
	if e.Once.Key != "" {
		effect.Once = f.encodeMark(e.Once)
	}
	s, err := f.sealOnce(e.Message)
	if err != nil {
		return nil, err
	}
	if e.Send != nil {
		e.Send.submitted = f.r.Submitted
		effect.Send, err = f.writer.sealQueueEntries(f.Account, f.op, s, f.s, e.Send)
		if err != nil {
			return nil, err
		}
	}
	if e.Copy != nil {
		effect.Copy, err = f.addCopy(out, e.Copy, nil)
		if err != nil {
			return nil, err
		}
	}
	return effect, nil
}

func (f *FilterRun) encodeMark(m Mark) *commandpb.Filtered_Mark {
	h := f.Account.Keys().MemoryHash(m.Key)
	return &commandpb.Filtered_Mark{Key: h[:], Seconds: uint32(min(m.For/time.Second, command.MaxRemember))}
}

// sealOnce returns the sealed body of a message, and seals it at the first call. A nil message
// stands for the delivered one.
func (f *FilterRun) sealOnce(m *Message) (*sealed, error) {
	if m == nil {
		return f.s, nil
	}
	if i := slices.Index(f.messages, m); i >= 0 {
		return f.bodies[i], nil
	}
	s, err := f.writer.sealBody(m)
	if err != nil {
		return nil, err
	}
	f.messages = append(f.messages, m)
	f.bodies = append(f.bodies, s)
	return s, nil
}

// addCopy encodes a copy. If the copy has a message of its own, addCopy adds that to out.Contents.
func (f *FilterRun) addCopy(out *commandpb.Filtered, c *Copy, prefix []byte) (*commandpb.Filtered_Copy, error) {
	k := f.Account.Keys()
	words, err := sealKeywords(k, c.Keywords)
	if err != nil {
		return nil, err
	}
	if c.Message != nil && !slices.Contains(f.contents, c.Message) {
		s, err := f.sealOnce(c.Message)
		if err != nil {
			return nil, err
		}
		p, err := f.writer.placeMessage(k, s, prefix, &Placement{})
		if err != nil {
			return nil, err
		}
		f.contents = append(f.contents, c.Message)
		out.Contents = append(out.Contents, p.Content)
	}
	copied := &commandpb.Filtered_Copy{
		Mailbox:  hashTarget(f.Account, c.Mailbox),
		Content:  uint32(slices.Index(f.contents, c.Message) + 1), // 0 is the delivered message
		Flags:    uint32(c.Flags & mailstore.AllFlags),
		Keywords: words,
	}
	if !c.Create {
		return copied, nil
	}
	clean, err := lookup.CleanName(c.Mailbox)
	if err != nil {
		return nil, err
	}
	for _, n := range append(lookup.Superiors(clean), clean) {
		copied.Create = append(copied.Create, &commandpb.CreateMailbox{
			Account:   uint64(f.Account.ID()),
			Name:      sealMailboxName(k, n),
			Subscribe: true,
		})
	}
	copied.Create[len(copied.Create)-1].SpecialUse = uint32(c.Use)
	return copied, nil
}

// deliverFresh stores a part, and runs its filters again while apply finds them stale. A
// stale command leaves its operation id unused, so all runs share it.
func (w *Writer) deliverFresh(ctx context.Context, op cluster.OpID, p *part, s *sealed, to []Recipient, errs []error) {
	w.deliverPart(ctx, p, s)
	for runs := 2; errors.Is(p.err, errStale) && runs <= maxRuns; runs++ {
		next := &part{group: p.group, number: p.number, op: p.op, deliver: &commandpb.Deliver{}}
		available := maxFiltered
		refused := map[int]error{}
		for _, i := range p.to {
			it, err := w.prepareRecipient(ctx, op, s, &to[i], true, available)
			if errors.Is(err, cluster.ErrUnavailable) {
				p.err = err
				return
			}
			if err != nil {
				refused[i] = err
				continue
			}
			available -= it.size
			next.add(i, it)
		}
		for i, err := range refused {
			errs[i] = err
		}
		*p = *next
		if len(p.to) == 0 {
			return
		}
		if runs == maxRuns {
			p.dropConditions()
		}
		p.err = p.encode()
		if p.err != nil {
			return
		}
		w.deliverPart(ctx, p, s)
	}
}

// dropConditions keeps apply from refusing the part. At worst, a duplicate is stored.
func (p *part) dropConditions() {
	for _, to := range p.deliver.To {
		to.Scripts = nil
		for _, c := range to.Filtered.GetChecks() {
			c.Seen = nil
		}
	}
}

// prepareHandoff prepares a part for a handoff, which cannot run a filter again and holds only the
// delivered message. Copies lose their edits; replies and notices are dropped.
func (p *part) prepareHandoff(s *sealed) error {
	if p.deliver == nil {
		return nil
	}
	p.dropConditions()
	p.extra = nil
	for _, to := range p.deliver.To {
		f := to.Filtered
		if f == nil {
			continue
		}
		f.Contents = nil
		for _, c := range f.Copies {
			c.Content = 0
		}
		f.Effects = slices.DeleteFunc(f.Effects, func(e *commandpb.Filtered_Effect) bool {
			return e.Copy != nil || !bytes.Equal(e.Send.GetBody(), s.ref.ID[:])
		})
	}
	return p.encode()
}
