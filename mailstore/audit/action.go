package audit

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// When says when an action is recorded.
type When int

const (
	// WithChange records it in the same entry as the first change of the directory that
	// the action makes, so that neither is there without the other.
	WithChange When = iota
	// Before records it before it has any effect, as soon as its object is known.
	Before
	// Once is Before, but an action of many calls has one record an hour.
	Once
)

// Action is an operator call, or another bounded activity, that is recorded once. A
// context carries it.
type Action struct {
	log  *Log
	when When

	mu    sync.Mutex
	event Event
	done  bool // recorded
}

type actionKey struct{}

// Begin returns a context that carries the action described by e. A directory change
// made with that context records the action; otherwise About does. The caller must
// call End.
func (l *Log) Begin(ctx context.Context, when When, e Event) (context.Context, *Action) {
	a := &Action{log: l, when: when, event: e}
	return context.WithValue(ctx, actionKey{}, a), a
}

func actionFromContext(ctx context.Context) *Action {
	a, _ := ctx.Value(actionKey{}).(*Action)
	return a
}

// HasAction reports whether ctx belongs to an audited action. What users do in their own accounts is none.
func HasAction(ctx context.Context) bool { return actionFromContext(ctx) != nil }

// Step returns a context for a change that ctx's action needs first and that
// has a record of its own. Without an action it is ctx.
func Step(ctx context.Context, verb, object string) context.Context {
	a := actionFromContext(ctx)
	if a == nil {
		return ctx
	}
	ctx, _ = a.log.Begin(ctx, WithChange, Event{Who: a.event.Who, Verb: verb, Object: object})
	return ctx
}

// About sets the account and name that ctx's action concerns. If the action is
// recorded in advance, About commits the record; the caller must act only afterwards,
// and not at all on error. If ctx has no action, About does nothing: users' access to
// their own accounts is not audited.
func About(ctx context.Context, id mailstore.AccountID, name string) error {
	a := actionFromContext(ctx)
	if a == nil {
		return nil
	}
	a.mu.Lock()
	a.event.Account, a.event.Object = id, name
	a.mu.Unlock()
	if a.when == WithChange {
		return nil
	}
	return a.Record(ctx)
}

// SetVerb replaces the verb of ctx's action, if there is one. It is for a call that serves two
// commands. Call it before the action is recorded.
func SetVerb(ctx context.Context, verb string) {
	a := actionFromContext(ctx)
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.event.Verb = verb
}

// AddDetail appends a word to the detail of ctx's action, if there is one and it lacks the word.
// Call it before the action is recorded.
func AddDetail(ctx context.Context, word string) {
	a := actionFromContext(ctx)
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if words := strings.Fields(a.event.Detail); !slices.Contains(words, word) {
		a.event.Detail = strings.Join(append(words, word), " ")
	}
}

// MarkRecorded says that ctx's action, if there is one, has only completed one that is recorded. Its
// success then writes no record.
func MarkRecorded(ctx context.Context) {
	a := actionFromContext(ctx)
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.done = true
}

// Record commits the action's record now, if it is not there yet.
func (a *Action) Record(ctx context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.done {
		return nil
	}
	write := a.log.Write
	if a.when == Once {
		write = a.log.Once
	}
	if err := write(ctx, a.event); err != nil {
		return err
	}
	a.done = true
	return nil
}

// Carry wraps a directory command with the record of ctx's action, unless that is
// already written. Call recorded once the command has been executed. A refused command
// leaves no record.
func Carry(ctx context.Context, c *pb.Command) (with *pb.Command, recorded func(), err error) {
	a := actionFromContext(ctx)
	_, isRecord := c.Op.(*pb.Command_Audit)
	if a == nil || isRecord {
		return c, func() {}, nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.done {
		return c, func() {}, nil
	}
	e := a.event
	e.Outcome = Done
	rec, err := a.log.sealEvent(&e)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrNotRecorded, err)
	}
	rec.Command = &pb.Command{As: c.As, Op: c.Op} // only the outer command has a level
	recorded = func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.done = true
		a.log.copyToNodeLog(&e)
	}
	return &pb.Command{Op: &pb.Command_Audit{Audit: rec}}, recorded, nil
}

// endTimeout bounds the record of a failure, for which the caller waits.
const endTimeout = 5 * time.Second

// End finishes the action. failed is empty on success, or else a reason that contains
// no operator input. Recording a failure is best effort, because there is nothing left
// to refuse.
func (a *Action) End(ctx context.Context, failed string) {
	a.mu.Lock()
	e, done := a.event, a.done
	a.mu.Unlock()
	switch {
	case failed != "":
		e.Outcome, e.Detail = Failed, failed
	case done:
		return
	default:
		e.Outcome = Done // no change was needed
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTimeout)
	defer cancel()
	if err := a.log.Write(ctx, e); err != nil {
		a.log.c.Log.Warn("could not write to the audit log", "verb", e.Verb, "outcome", e.Outcome, "err", err)
	}
}
