package sieve

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/frontend/message"
)

// The limits of one run.
const (
	MaxActions    = 32 // stored copies and sent messages
	MaxRedirects  = 4
	MaxNotified   = 4  // recipients of notifications
	MaxDuplicates = 32 // different ids of duplicate tests
	// MaxVersions bounds the differently edited headers among the actions, because each
	// needs a copy of the whole message.
	MaxVersions = 4
	// MaxCost bounds the work. A unit is a few nanoseconds.
	MaxCost = 250_000_000
	// CheapCost is enough for ordinary rules.
	CheapCost = MaxCost / 50

	maxIncludeDepth = 10
	maxIncludes     = 255
)

// What the steps of a run cost. Work on bytes costs about one unit for each.
const (
	costItem   = 32
	costKept   = 16 // for each byte that may stay in memory
	costRegexp = 500
	costHost   = 20_000
)

// Mailbox describes a mailbox of the account.
type Mailbox struct {
	// Name is the same for all spellings of one mailbox. It is "" for an invalid name.
	Name   string
	Exists bool
}

// Host answers a script's questions about its account. An error other than an *Error
// ends the run and is returned by Run unchanged.
type Host interface {
	Mailbox(name string) (Mailbox, error)
	// MailboxByID returns the name of the mailbox with an RFC 8474 id, or "".
	MailboxByID(id string) (string, error)
	// MailboxesByUse returns the names of the mailboxes with an RFC 6154 attribute.
	MailboxesByUse(use string) ([]string, error)
	// Script returns a personal script, or nil.
	Script(name string) (*Script, error)
	// Remembered reports whether an earlier Outcome's Mark with this key is still valid.
	Remembered(key string) (bool, error)
	// Owns reports whether an address belongs to the account.
	Owns(address string) (bool, error)
	// FindPrivateAlias returns the one form of an address if it is an alias that hides its
	// owner, and otherwise "".
	FindPrivateAlias(address string) (string, error)
	// ChooseSender returns address if the account may send as it, and otherwise one that
	// it may send as. The local parts are unquoted.
	ChooseSender(address string) (string, error)
}

// Input is one delivery to one account.
type Input struct {
	Host Host
	Raw  []byte // the message
	// Prefix holds the fields that delivery puts in front of the message. Tests see them,
	// with To as Delivered-To; edits do not.
	Prefix []byte
	// From and To are the envelope, without angle brackets.
	From, To string
	// Now also gives the local time zone.
	Now time.Time
	// Default is the mailbox for keep; "" means INBOX.
	Default string
	// Junk turns redirect, vacation and notify off; NoRedirect turns redirect off, and NoReply
	// all mail to the envelope sender. A redirect that is off is declined: it does not cancel
	// the implicit keep, and the message is kept despite discard and other redirects.
	Junk, NoRedirect, NoReply bool
	// Declined makes the run begin as if a redirect had been declined.
	Declined bool
	// Fingerprint may be nil. It identifies a message without Message-ID, or returns "".
	Fingerprint func() string
	// Budget lowers MaxCost unless it is 0.
	Budget int
	// Costly may be nil. It is called once when the cost exceeds CheapCost. Its error ends
	// the run as one of Host does.
	Costly func() error
	// Environment adds to the items of RFC 5183 section 4.1.
	Environment map[string]string
}

// Store is one copy to be stored.
type Store struct {
	Mailbox string
	// Create is set if the mailbox must be created; Use is then its attribute, or "".
	Create bool
	Use    string
	// Flags are valid IMAP flags. System flags are spelled as in RFC 9051.
	Flags []string
	// Header, if not nil, replaces the message's header and its empty line.
	Header []byte
}

// Mark asks the caller to remember a key.
type Mark struct {
	Key string
	For time.Duration // 0 means that the key is not written
}

// Check is the result of a duplicate test. The Outcome is valid only while the key's
// presence equals Seen.
type Check struct {
	Mark
	Seen bool
}

// Redirect sends the message on, without the script's edits.
type Redirect struct {
	To string
	// Computed is set if To comes from variables and is not written in the script, so that the
	// message may have chosen it.
	Computed bool
	// Once suppresses the action if its key is remembered. The key may be "".
	Once Mark
}

// Mail is a vacation reply or a notification. Its envelope sender is null.
type Mail struct {
	Vacation bool
	From     string // the address in its From field
	To       []string
	Computed bool // as in Redirect; only for a notification
	Raw      []byte
	Once     Mark   // as in Redirect
	Copy     *Store // RFC 8580; nil for none
}

// Outcome is what a script decided. With neither Stores nor Redirects, the message is
// discarded or rejected.
type Outcome struct {
	Stores    []Store
	Redirects []Redirect
	Mails     []Mail
	Checks    []Check
	Declined  bool // a redirect is not in Redirects; see Input.NoRedirect
	Rejected  bool
	Reason    string // of the rejection
	Cost      int    // see MaxCost
}

type jump uint8

const (
	jumpNone jump = iota
	jumpBreak
	jumpReturn
	jumpStop
)

// frame is the state of one script in a run.
type frame struct {
	script    *Script
	variables map[string]string
	matched   []string
}

type run struct {
	*Input
	out Outcome

	frame    *frame
	line     int
	jump     jump
	label    string // of the loop that break ends
	globals  map[string]string
	active   []*Script // the chain of includes
	included []string

	flags     []string
	cancelled bool // the implicit keep
	vacations int
	notified  []string
	// replyYields is set while the only vacation is that of a script with VacationMark.
	replyYields bool

	parsed   *message.Index
	top      []message.Field
	edited   bool
	growth   int    // of the header by edits, in bytes
	rendered []byte // the edited header, if an action has needed it since the last edit
	versions int
	part     int // the current part of a loop, or -1
	texts    map[textKey]string
}

// Run runs the script. After an error, the Outcome holds only the cost, and the caller
// keeps the message (RFC 5228 section 2.10.6). A fault of the script is an *Error.
func (s *Script) Run(in *Input) (o *Outcome, err error) {
	r := &run{Input: in, frame: &frame{script: s}, active: []*Script{s}, part: -1}
	err = catchAll(func() {
		r.executeBlock(s.commands)
		nowhere := len(r.out.Stores) == 0 && !r.out.Rejected
		declined := in.Declined || r.out.Declined
		if !r.cancelled || (declined && nowhere) {
			r.addCopy(Store{Mailbox: r.defaultMailbox(), Flags: r.flags})
		}
	})
	if err != nil {
		return &Outcome{Cost: r.out.Cost}, err
	}
	out := r.out
	return &out, nil
}

// RunAlso runs the script for another address of the account, and adds the actions that o
// lacks. Only one run sends replies and notifications. A rejection stands only if no run
// stores or redirects the message. After an error, o is as after an error of Run.
func (s *Script) RunAlso(in *Input, o *Outcome) error {
	next, err := s.Run(in)
	o.Cost += next.Cost
	if err != nil {
		*o = Outcome{Cost: o.Cost}
		return err
	}
	o.Declined = o.Declined || next.Declined
	o.Stores = union(o.Stores, next.Stores, func(s Store) string { return s.Mailbox })
	o.Redirects = union(o.Redirects, next.Redirects, func(r Redirect) string { return r.To })
	o.Checks = union(o.Checks, next.Checks, func(c Check) string { return c.Key })
	if o.Mails == nil {
		o.Mails = next.Mails
	}
	copies := len(o.Stores) + len(o.Redirects)
	o.Rejected = (o.Rejected || next.Rejected) && copies == 0
	o.Reason = cmp.Or(o.Reason, next.Reason)
	if copies+len(o.Mails) > MaxActions || len(o.Redirects) > MaxRedirects || len(o.Checks) > MaxDuplicates {
		*o = Outcome{Cost: o.Cost}
		return &Error{Line: 1, Text: "too many actions for all recipient addresses together"}
	}
	return nil
}

func union[T any](a, b []T, key func(T) string) []T {
	for _, x := range b {
		if !slices.ContainsFunc(a, func(old T) bool { return key(old) == key(x) }) {
			a = append(a, x)
		}
	}
	return a
}

func (r *run) fail(format string, args ...any) { fail(r.line, format, args...) }

func (r *run) spendBudget(cost int) {
	r.out.Cost += cost
	if r.out.Cost > cmp.Or(r.Budget, MaxCost) {
		r.out.Cost = cmp.Or(r.Budget, MaxCost)
		r.fail("the script needs too much processor time")
	}
	if r.out.Cost > CheapCost && r.out.Cost-cost <= CheapCost && r.Costly != nil {
		if err := r.Costly(); err != nil {
			panic(abort{err})
		}
	}
}

// callHost charges for a call of the host and makes it. An error aborts the run.
func callHost[T any](r *run, f func(string) (T, error), arg string) T {
	r.spendBudget(costHost + len(arg))
	v, err := f(arg)
	if err != nil {
		panic(abort{err})
	}
	return v
}

func (r *run) enterNode(n *node) {
	r.line = n.line
	r.spendBudget(costItem)
	if n.err != nil {
		panic(abort{n.err})
	}
}

func (r *run) evaluateTest(n *node) bool {
	r.enterNode(n)
	return n.spec.test(r, n)
}

func (r *run) executeBlock(list []*node) {
	taken := false // a branch of the current if
	for _, n := range list {
		if r.jump != jumpNone {
			return
		}
		if taken && (n.name == "elsif" || n.name == "else") {
			r.spendBudget(1)
			continue
		}
		r.enterNode(n)
		if n.spec.run != nil {
			n.spec.run(r, n)
			continue
		}
		// Only if, elsif and else have no run function.
		taken = n.name == "else" || r.evaluateTest(n.tests[0])
		if taken {
			r.executeBlock(n.block)
		}
	}
}

// include implements RFC 6609 section 3.2.
func (r *run) include(n *node) {
	name := n.args[0].texts[0].raw
	if n.hasTag("global") || (n.hasTag("once") && slices.Contains(r.included, name)) {
		return
	}
	var s *Script
	r.runIncluded(name, func() { s = callHost(r, r.Host.Script, name) })
	switch {
	case s == nil && n.hasTag("optional"), slices.Contains(r.active, s) && n.hasTag("once"):
		return
	case s == nil:
		r.fail("the script %.80q does not exist", name)
	case slices.Contains(r.active, s):
		r.fail("the script %.80q includes itself", name)
	case len(r.active) > maxIncludeDepth || len(r.included) == maxIncludes:
		r.fail("more than %d includes, or more than %d levels of them", maxIncludes, maxIncludeDepth)
	}
	outer := r.frame
	r.frame = &frame{script: s}
	r.active = append(r.active, s)
	r.included = append(r.included, name)
	r.runIncluded(name, func() { r.executeBlock(s.commands) })
	r.frame = outer
	r.active = r.active[:len(r.active)-1]
	if r.jump == jumpReturn {
		r.jump = jumpNone
	}
}

// runIncluded attributes the errors of f to an included script.
func (r *run) runIncluded(name string, f func()) {
	err := catch(f)
	if e, ok := errors.AsType[*Error](err); ok && e.Script == "" {
		err = &Error{Script: name, Line: e.Line, Text: e.Text}
	}
	if err != nil {
		panic(abort{err})
	}
}
