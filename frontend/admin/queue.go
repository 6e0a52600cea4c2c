package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// A listing ends at the first of these limits and only counts the rest.
const (
	maxListedEntries = 10_000
	maxListedBytes   = 16 << 20
)

var queueID = regexp.MustCompile(`^[0-9a-f]{12}(-[0-9]{1,5})?$`)

// holdReasons names the reasons for a hold, in filters and in listings.
var holdReasons = [mailstore.Holds]string{
	mailstore.HoldOperator:  "operator",
	mailstore.HoldLimit:     "limit",
	mailstore.HoldStolen:    "theft",
	mailstore.HoldRestored:  "restored",
	mailstore.HoldCrashed:   "crashed",
	mailstore.HoldSpam:      "spam",
	mailstore.HoldSuspended: "suspended",
}

func invalidError(format string, args ...any) error {
	return connect.NewError(connect.CodeInvalidArgument, fmt.Errorf(format, args...))
}

// queueFilter checks a filter, and describes it for the audit log. The description of an
// empty filter is empty.
func (s *Server) queueFilter(ctx context.Context, q *adminpb.QueueFilter) (f lookup.QueueFilter, text string, err error) {
	var words []string
	if q.GetAccount() != "" {
		i, err := s.c.Provision.Directory.Resolve(ctx, q.Account)
		if err != nil {
			return f, "", err
		}
		f.Account = i.ID
		words = append(words, q.Account)
	}
	if q.GetId() != "" {
		f.ID = strings.ToLower(q.Id)
		if !queueID.MatchString(f.ID) {
			return f, "", invalidError("%q is not a queue id such as 5f3c9a01b2c4 or 5f3c9a01b2c4-1", q.Id)
		}
		words = append(words, f.ID)
	}
	if q.GetDomain() != "" {
		f.Domain, err = domain.CleanName(q.Domain)
		if err != nil {
			return f, "", err
		}
		words = append(words, "domain="+f.Domain)
	}
	if q.GetOlderThanSeconds() > 0 {
		age := time.Duration(min(q.OlderThanSeconds, 1<<32)) * time.Second
		f.Before = time.Now().Add(-age)
		words = append(words, "older-than="+age.String())
	}
	if q.GetReason() != "" {
		i := slices.Index(holdReasons[:], q.Reason)
		if i < 0 {
			return f, "", invalidError(
				"%q is not a reason for a hold; use one of: %s", q.Reason, strings.Join(holdReasons[1:], ", "))
		}
		f.Hold = mailstore.Hold(i)
		words = append(words, "reason="+q.Reason)
	}
	return f, strings.Join(words, " "), nil
}

// ListQueue lists entries of the outbound queue.
func (s *Server) ListQueue(ctx context.Context, r *adminpb.ListQueueRequest) (*adminpb.ListQueueResponse, error) {
	f, _, err := s.queueFilter(ctx, r.Filter)
	if err != nil {
		return nil, err
	}
	f.History = r.Done
	out := &adminpb.ListQueueResponse{}
	size := 0
	accounts := map[mailstore.AccountID]string{}
	listed := map[mailstore.EntryID]*adminpb.QueueEntry{}
	err = s.c.Lookup.Queue(ctx, f, func(e *lookup.Entry) error {
		// An entry that finishes during the listing appears again in the history.
		if listed[e.ID] == nil && (len(listed) == maxListedEntries || size > maxListedBytes) {
			out.Omitted++
			return nil
		}
		if accounts[e.Account] == "" {
			i, err := s.c.Lookup.AccountByID(e.Account)
			if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
				return err
			}
			accounts[e.Account] = e.Account.String() // an erased account has no address
			if len(i.Addresses) > 0 {
				accounts[e.Account] = i.Addresses[0]
			}
		}
		listed[e.ID] = queueEntry(e, accounts[e.Account])
		size += proto.Size(listed[e.ID])
		return nil
	})
	if err != nil {
		return nil, err
	}
	// An id begins with the time of its creation.
	byAge := func(a, b mailstore.EntryID) int { return bytes.Compare(a[:], b[:]) }
	for _, id := range slices.SortedFunc(maps.Keys(listed), byAge) {
		out.Entries = append(out.Entries, listed[id])
	}
	return out, nil
}

func queueEntry(e *lookup.Entry, account string) *adminpb.QueueEntry {
	stamp := func(ms uint64) string { return time.UnixMilli(int64(ms)).UTC().Format(time.RFC3339) }
	out := &adminpb.QueueEntry{
		Id:         e.ID.String(),
		Account:    account,
		Domain:     e.Domain(),
		State:      "waiting",
		HoldReason: holdReasons[e.Hold],
		Tries:      e.Attempts,
		Created:    stamp(e.Created),
		Due:        stamp(e.Due),
		From:       e.From,
		Forwarded:  e.Forwarded,
		Size:       uint32(e.Size),
	}
	switch {
	case e.Done:
		out.State = "done"
		out.Result = describeResult(e)
	case e.Hold != mailstore.NotHeld:
		out.State = "held"
	case e.Sending:
		out.State = "sending"
	}
	for i, to := range e.To {
		reply := e.Replies[i]
		if e.Status[i] == mailstore.Failed && reply.Text == "" {
			reply.Text = "deleted by the operator"
			if e.Forwarded != "" {
				reply.Text += ", or left out because of a limit, or forwarding to this address has stopped"
			}
		}
		out.Recipients = append(out.Recipients, &adminpb.QueueEntry_Recipient{
			Address: to.Address,
			Status:  e.Status[i].String(),
			Reply:   reply.Text,
			Code:    reply.Code,
			Remote:  reply.Remote,
		})
	}
	return out
}

// describeResult says in a word what became of a finished entry.
func describeResult(e *lookup.Entry) string {
	result := "deleted"
	for i, status := range e.Status {
		switch {
		case status == mailstore.Delivered && slices.Contains(e.Status, mailstore.Failed):
			return "partly delivered"
		case status == mailstore.Delivered:
			return "delivered"
		case e.Replies[i] != mailstore.Reply{}:
			result = "bounced"
		}
	}
	return result
}

type queueChange func(context.Context, lookup.QueueFilter) (matched, changed int, err error)

// changeQueue records a change in the audit log and then makes it.
func (s *Server) changeQueue(
	ctx context.Context, r *adminpb.ChangeQueueRequest, change queueChange,
) (*adminpb.ChangeQueueResponse, error) {
	f, text, err := s.queueFilter(ctx, r.Filter)
	if err != nil {
		return nil, err
	}
	if text == "" && !r.All {
		return nil, invalidError("select entries by an id or a filter, or ask for all")
	}
	if text != "" && r.All {
		return nil, invalidError("ask either for all entries, or for those of an id or a filter")
	}
	if err := audit.About(ctx, f.Account, text); err != nil {
		return nil, err
	}
	matched, changed, err := change(ctx, f)
	if err != nil {
		return nil, fmt.Errorf("%w; entries changed before that: %d", err, changed)
	}
	if matched == 0 && f.ID != "" {
		return nil, connect.NewError(connect.CodeNotFound, fmt.Errorf(
			"no queued entry matches %s; for finished mail, see altmail queue show %s", text, f.ID))
	}
	return &adminpb.ChangeQueueResponse{Matched: uint32(matched), Changed: uint32(changed)}, nil
}

func (s *Server) queueAction(action commit.QueueAction) queueChange {
	return func(ctx context.Context, f lookup.QueueFilter) (int, int, error) {
		return s.c.Commit.ChangeQueue(ctx, action, f)
	}
}

// TryQueue makes waiting entries due now.
func (s *Server) TryQueue(ctx context.Context, r *adminpb.ChangeQueueRequest) (*adminpb.ChangeQueueResponse, error) {
	return s.changeQueue(ctx, r, s.queueAction(commit.QueueTry))
}

// HoldQueue keeps entries from being sent.
func (s *Server) HoldQueue(ctx context.Context, r *adminpb.ChangeQueueRequest) (*adminpb.ChangeQueueResponse, error) {
	return s.changeQueue(ctx, r, s.queueAction(commit.QueueHold))
}

// ReleaseQueue ends the hold of entries.
func (s *Server) ReleaseQueue(ctx context.Context, r *adminpb.ChangeQueueRequest) (*adminpb.ChangeQueueResponse, error) {
	return s.changeQueue(ctx, r, s.queueAction(commit.QueueRelease))
}

// DeleteQueue ends entries without notifying their senders. The only copy of an incoming message
// returns to its account's INBOX, once for all of its entries.
func (s *Server) DeleteQueue(ctx context.Context, r *adminpb.ChangeQueueRequest) (*adminpb.ChangeQueueResponse, error) {
	return s.changeQueue(ctx, r, func(ctx context.Context, f lookup.QueueFilter) (int, int, error) {
		f.Match = func(e *lookup.Entry) bool { return !e.IsOnlyCopy() }
		matched, dropped, err := s.c.Commit.ChangeQueue(ctx, commit.QueueDrop, f)
		if err != nil {
			return matched, dropped, err
		}
		f.Match = (*lookup.Entry).IsOnlyCopy
		type accountMessage struct {
			account mailstore.AccountID
			body    mailstore.BodyID
		}
		isReturned := map[accountMessage]bool{}
		sole, returned, err := changeEach(ctx, s.c.Lookup, f, func(ctx context.Context, e *lookup.Entry) error {
			m := accountMessage{e.Account, e.BodyID()}
			if isReturned[m] {
				return s.dropEntry(ctx, e)
			}
			err := s.returnOnlyCopy(ctx, e)
			isReturned[m] = err == nil
			return err
		})
		return matched + sole, dropped + returned, err
	})
}

// returnOnlyCopy ends an entry and stores its message in INBOX. If the message is damaged beyond
// repair, it only ends the entry, which would otherwise stay forever.
func (s *Server) returnOnlyCopy(ctx context.Context, e *lookup.Entry) error {
	err := s.c.Queue.Bounce(ctx, e)
	if !errors.Is(err, mailstore.ErrLost) {
		return err
	}
	return s.dropEntry(ctx, e)
}

// dropEntry ends an entry without a notice. It returns mailstore.ErrConflict if nothing changed.
func (s *Server) dropEntry(ctx context.Context, e *lookup.Entry) error {
	f := lookup.QueueFilter{ID: e.ID.String(), Account: e.Account}
	_, dropped, err := s.c.Commit.ChangeQueue(ctx, commit.QueueDrop, f)
	if err != nil {
		return err
	}
	if dropped == 0 {
		return mailstore.ErrConflict
	}
	return nil
}

// BounceQueue ends entries and notifies their senders.
func (s *Server) BounceQueue(ctx context.Context, r *adminpb.ChangeQueueRequest) (*adminpb.ChangeQueueResponse, error) {
	return s.changeQueue(ctx, r, func(ctx context.Context, f lookup.QueueFilter) (int, int, error) {
		return changeEach(ctx, s.c.Lookup, f, s.c.Queue.Bounce)
	})
}

// changeEach calls change for each entry that matches a filter, and counts the entries.
func changeEach(
	ctx context.Context, r *lookup.Reader, f lookup.QueueFilter, change func(context.Context, *lookup.Entry) error,
) (matched, changed int, err error) {
	err = r.Queue(ctx, f, func(e *lookup.Entry) error {
		matched++
		err := change(ctx, e)
		if errors.Is(err, mailstore.ErrConflict) || errors.Is(err, lookup.ErrNoEntry) {
			return nil // a node is delivering the entry, or has finished it
		}
		if err != nil {
			return err
		}
		changed++
		return nil
	})
	return matched, changed, err
}
