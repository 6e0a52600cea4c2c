package admin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Bounds of one append of a restore.
const (
	restoreMessage  = 128 << 20 // bytes of one message, as many as an import takes
	restoreTogether = 4 << 20   // bytes stored by one command
	restoreCount    = 50
	restoreBeside   = 192 << 10 // bytes of metadata, well below a group's limit
)

// errHasMessages means that the target mailbox of a restore is not empty.
var errHasMessages = fmt.Errorf("%w: the mailbox holds messages already; name another folder, or accept duplicates (--into, --accept-risk=duplicate-messages)", mailstore.ErrNotPermitted)

// restoring is one stream of messages into an account.
type restoring struct {
	s      *Server
	a      *lookup.Account
	dupes  bool
	boxes  map[string]mailstore.MailboxID // seen in this stream
	name   string                         // of the mailbox that msgs are for
	msgs   []commit.AppendMessage
	octets int
	beside int
	stored uint64

	next *commit.AppendMessage // whose bytes are coming
	size int
}

// RestoreMessages stores messages of a backup as new ones.
func (s *Server) RestoreMessages(ctx context.Context, stream *connect.ClientStream[adminpb.RestoreMessagesRequest]) (*adminpb.RestoreMessagesResponse, error) {
	r := &restoring{s: s, boxes: map[string]mailstore.MailboxID{}}
	for stream.Receive() {
		if err := r.handleRequest(ctx, stream.Msg()); err != nil {
			return nil, err
		}
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	if r.next != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("the stream ends within a message"))
	}
	if err := r.storeBatch(ctx); err != nil {
		return nil, err
	}
	s.c.Log.Info("messages restored", "messages", r.stored)
	return &adminpb.RestoreMessagesResponse{Messages: r.stored}, nil
}

func (r *restoring) handleRequest(ctx context.Context, m *adminpb.RestoreMessagesRequest) error {
	switch x := m.Step.(type) {
	case *adminpb.RestoreMessagesRequest_Account_:
		if r.a == nil {
			return r.openAccount(ctx, x.Account)
		}
	case *adminpb.RestoreMessagesRequest_Begin_:
		if r.a != nil && r.next == nil {
			return r.beginMessage(ctx, x.Begin)
		}
	case *adminpb.RestoreMessagesRequest_Octets:
		if r.next != nil && len(r.next.Raw)+len(x.Octets) <= r.size {
			r.next.Raw = append(r.next.Raw, x.Octets...)
			return r.finishMessage(ctx)
		}
	}
	return connect.NewError(connect.CodeInvalidArgument, errors.New("a step out of order"))
}

func (r *restoring) openAccount(ctx context.Context, a *adminpb.RestoreMessagesRequest_Account) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var err error
	r.a, err = r.s.c.Provision.OpenForImport(ctx, a.Address)
	r.dupes = a.AcceptDuplicates
	return err
}

func (r *restoring) beginMessage(ctx context.Context, b *adminpb.RestoreMessagesRequest_Begin) error {
	if b.Size == 0 || b.Size > restoreMessage || b.Flags > uint32(mailstore.AllFlags) {
		return connect.NewError(connect.CodeInvalidArgument, errors.New("a message of a size or with flags that can not be"))
	}
	if b.Mailbox != r.name || len(r.msgs) >= restoreCount || r.octets+int(b.Size) > restoreTogether {
		if err := r.storeBatch(ctx); err != nil {
			return err
		}
		r.name = b.Mailbox
		if err := r.selectMailbox(ctx); err != nil {
			return err
		}
	}
	r.size = int(b.Size)
	r.next = &commit.AppendMessage{
		Message: commit.Message{Raw: make([]byte, 0, min(r.size, 1<<20))},
		Placement: commit.Placement{
			// A message may have accumulated more keywords than one command accepts.
			Flags: mailstore.Flags(b.Flags), Keywords: b.Keywords[:min(len(b.Keywords), maxImportKeywords)],
			InternalDate: time.Unix(b.InternalDate, 0).In(time.FixedZone("", int(b.Zone)*60)),
		},
	}
	return nil
}

// selectMailbox finds or makes the mailbox of the next messages.
func (r *restoring) selectMailbox(ctx context.Context) error {
	if _, seen := r.boxes[r.name]; seen {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	id, err := r.s.c.Commit.Create(ctx, r.a, r.name, 0)
	if errors.Is(err, mailstore.ErrMailboxExists) {
		var b mailstore.Mailbox
		if err = r.a.Sync(ctx); err == nil {
			b, err = r.a.Mailbox(r.name)
		}
		if err == nil && b.Exists > 0 && !r.dupes {
			err = errHasMessages
		}
		id = b.ID
	}
	// Many clients show only subscribed mailboxes, and only below subscribed ones.
	for _, name := range append(lookup.Superiors(r.name), r.name) {
		if err == nil {
			if err = r.s.c.Commit.Subscribe(ctx, r.a, name, true); errors.Is(err, mailstore.ErrLimit) {
				err = nil // the mail matters more
			}
		}
	}
	if err == nil {
		r.boxes[r.name] = id
	}
	return err
}

// finishMessage handles a completely received message.
func (r *restoring) finishMessage(ctx context.Context) error {
	if len(r.next.Raw) < r.size {
		return nil
	}
	m := r.next
	r.next = nil
	var err error
	if m.Message, err = ingest.Message(m.Raw); err != nil {
		return err
	}
	beside := len(m.Summary) + 16*len(m.References) + 128*len(m.Keywords) + 256
	if r.beside+beside > restoreBeside {
		if err := r.storeBatch(ctx); err != nil {
			return err
		}
	}
	r.msgs = append(r.msgs, *m)
	r.octets += len(m.Raw)
	r.beside += beside
	if r.octets >= restoreTogether {
		return r.storeBatch(ctx)
	}
	return nil
}

// storeBatch stores the received messages atomically.
func (r *restoring) storeBatch(ctx context.Context) error {
	if len(r.msgs) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, err := r.s.c.Commit.Append(ctx, r.a, r.boxes[r.name], r.msgs, 0); err != nil {
		return err
	}
	r.stored += uint64(len(r.msgs))
	r.msgs, r.octets, r.beside = nil, 0, 0
	return nil
}
