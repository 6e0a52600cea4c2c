// Package importsink is the client of the admin API's calls that import mail.
package importsink

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore"
)

// Account is the migrate.Sink of an account behind the admin API. It receives mail from one source.
type Account struct {
	Admin   adminpbconnect.AdminClient
	Address string
	// ID, if set, is the account's id. Calls then fail if Address has passed to another account.
	ID         string
	Source     string // Source.ID
	AcceptRisk []string
	// Back is the final name of a deleted mailbox that is restored from a backup.
	Back string
	// Restore means that the mail is from a backup and is stored as new messages, which have no UID.
	// Such a sink needs no Source, and only Begin, Open and Append.
	Restore bool
}

const (
	// callTime bounds one call, so that a hanging node is noticed.
	callTime = 90 * time.Second
	// A request names at most this many messages and bytes of keywords.
	callMessages = 1000
	callBytes    = 256 << 10
	// pieceBytes is the size of the pieces in which a message is sent.
	pieceBytes = 256 << 10
)

// call makes one call of the admin API, within callTime.
func call[Q, R any](ctx context.Context, f func(context.Context, *Q) (*R, error), q *Q) (*R, error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	return f(ctx, q)
}

// Mailboxes implements Sink.
func (s *Account) Mailboxes(ctx context.Context) ([]string, error) {
	r, err := call(ctx, s.Admin.ListImportMailboxes, &adminpb.ListImportMailboxesRequest{
		Address:   s.Address,
		AccountId: s.ID,
	})
	return r.GetNames(), err
}

// List implements Sink.
func (s *Account) List(ctx context.Context, mailbox string) (out []migrate.Stored, validity uint32, err error) {
	for first := uint32(1); first != 0; {
		r, err := call(ctx, s.Admin.ListImportMessages, &adminpb.ListImportMessagesRequest{
			Address:   s.Address,
			AccountId: s.ID,
			Mailbox:   mailbox,
			Source:    s.Source,
			First:     first,
		})
		if err != nil {
			return nil, 0, err
		}
		if first == 1 {
			validity = r.UidValidity
		}
		for _, m := range r.Messages {
			out = append(out, migrate.Stored{
				UID:      m.Uid,
				Size:     m.Size,
				Origin:   mailstore.Origin(m.Origin),
				Flags:    mailstore.Flags(m.Flags),
				Keywords: m.Keywords,
			})
		}
		first = r.Next
	}
	return out, validity, nil
}

// Hash implements Sink.
func (s *Account) Hash(ctx context.Context, mailbox string, uids []uint32, relaxed bool) (out []migrate.Digest, err error) {
	for len(out) < len(uids) {
		page := uids[len(out):min(len(out)+callMessages, len(uids))]
		r, err := call(ctx, s.Admin.HashImportMessages, &adminpb.HashImportMessagesRequest{
			Address:   s.Address,
			AccountId: s.ID,
			Mailbox:   mailbox,
			Uids:      page,
			Relaxed:   relaxed,
		})
		if err != nil {
			return nil, err
		}
		for _, sum := range r.Sha256 {
			var d migrate.Digest
			copy(d[:], sum)
			out = append(out, d)
		}
	}
	return out, nil
}

// Begin implements Sink.
func (s *Account) Begin(ctx context.Context) error {
	_, err := call(ctx, s.Admin.BeginImport, &adminpb.BeginImportRequest{
		Address:    s.Address,
		AccountId:  s.ID,
		Source:     s.Source,
		AcceptRisk: s.AcceptRisk,
		Restore:    s.Restore,
	})
	return err
}

// Open implements Sink.
func (s *Account) Open(ctx context.Context, m migrate.Mailbox, modSeq uint64) (migrate.Place, error) {
	p, err := call(ctx, s.Admin.OpenImport, &adminpb.OpenImportRequest{
		Address:     s.Address,
		AccountId:   s.ID,
		Mailbox:     m.Name,
		UidValidity: m.UIDValidity,
		ModSeq:      modSeq,
		SpecialUse:  uint32(m.SpecialUse),
		Back:        s.Back,
		Restore:     s.Restore,
		AcceptRisk:  s.AcceptRisk,
	})
	if err != nil {
		return migrate.Place{}, markRejected(err, connect.CodeInvalidArgument, connect.CodeResourceExhausted)
	}
	return migrate.Place{UIDValidity: p.UidValidity, UIDNext: p.UidNext, Last: p.Last, Kept: p.Kept}, nil
}

// markRejected adds ErrRejected to an error that the node sent with one of the codes.
func markRejected(err error, codes ...connect.Code) error {
	if connect.IsWireError(err) && slices.Contains(codes, connect.CodeOf(err)) {
		return fmt.Errorf("%w: %w", migrate.ErrRejected, err)
	}
	return err
}

// Append implements Sink.
func (s *Account) Append(ctx context.Context, mailbox string, kept bool, msgs []*migrate.Message) (int, error) {
	// The node ends a batch that makes no progress. This limit is only for a node that hangs.
	size := 0
	for _, m := range msgs {
		size += len(m.Raw)
	}
	ctx, cancel := context.WithTimeout(ctx, callTime*time.Duration(1+size/(8<<20)))
	defer cancel()
	st, err := s.Admin.ImportMessages(ctx)
	if err != nil {
		return 0, err
	}
	// CloseAndReceive returns the reason for a failed Send.
	_ = s.sendMessages(st.Send, mailbox, kept, msgs)
	r, err := st.CloseAndReceive()
	if err != nil {
		return 0, markRejected(err, connect.CodeOutOfRange, connect.CodeInvalidArgument)
	}
	if int(r.Stored) != len(msgs) {
		return 0, connect.NewError(connect.CodeAborted, errors.New("the node received only part of a batch"))
	}
	return int(r.DroppedKeywords), nil
}

// sendMessages sends the target of an import, and then each message in pieces.
func (s *Account) sendMessages(
	send func(*adminpb.ImportMessagesRequest) error, mailbox string, kept bool, msgs []*migrate.Message,
) error {
	target := &adminpb.ImportMessagesRequest_Target_{Target: &adminpb.ImportMessagesRequest_Target{
		Address:   s.Address,
		AccountId: s.ID,
		Mailbox:   mailbox,
		KeepUids:  kept,
		Source:    s.Source,
		Restore:   s.Restore,
	}}
	if err := send(&adminpb.ImportMessagesRequest{Part: target}); err != nil {
		return err
	}
	for _, m := range msgs {
		head := &adminpb.ImportMessagesRequest_Message_{Message: describeMessage(m)}
		if err := send(&adminpb.ImportMessagesRequest{Part: head}); err != nil {
			return err
		}
		for piece := range slices.Chunk(m.Raw, pieceBytes) {
			octets := &adminpb.ImportMessagesRequest_Octets{Octets: piece}
			if err := send(&adminpb.ImportMessagesRequest{Part: octets}); err != nil {
				return err
			}
		}
	}
	return nil
}

// describeMessage returns what the node needs to know before a message's bytes.
func describeMessage(m *migrate.Message) *adminpb.ImportMessagesRequest_Message {
	date := m.Date
	if date.IsZero() {
		date = time.Now()
	}
	_, zoneSeconds := date.Zone()
	return &adminpb.ImportMessagesRequest_Message{
		Uid:      m.UID,
		Origin:   uint64(m.Origin),
		Flags:    uint32(m.Flags),
		Keywords: m.Keywords,
		Date:     date.Unix(),
		Zone:     int32(zoneSeconds / 60),
		Size:     uint32(len(m.Raw)),
	}
}

// Update implements Sink.
func (s *Account) Update(ctx context.Context, mailbox string, validity uint32, u migrate.Update) (dropped int, err error) {
	var requests []*adminpb.UpdateImportRequest
	for rest := u.SetFlags; len(rest) > 0; {
		q := &adminpb.UpdateImportRequest{}
		for size := 0; len(rest) > 0 && len(q.SetFlags) < callMessages && size < callBytes; rest = rest[1:] {
			m := rest[0]
			q.SetFlags = append(q.SetFlags, &adminpb.ImportedMessage{
				Uid:      m.UID,
				Flags:    uint32(m.Flags),
				Keywords: m.Keywords,
			})
			for _, k := range m.Keywords {
				size += len(k)
			}
		}
		requests = append(requests, q)
	}
	if u.UIDNext != 0 {
		requests = append(requests, &adminpb.UpdateImportRequest{UidNext: u.UIDNext})
	}
	for uids := range slices.Chunk(u.Renumber, callMessages) {
		requests = append(requests, &adminpb.UpdateImportRequest{Renumber: uids})
	}
	for uids := range slices.Chunk(u.Remove, callMessages) {
		requests = append(requests, &adminpb.UpdateImportRequest{Remove: uids})
	}
	for _, q := range requests {
		q.Address = s.Address
		q.AccountId = s.ID
		q.Mailbox = mailbox
		q.Source = s.Source
		q.UidValidity = validity
		r, err := call(ctx, s.Admin.UpdateImport, q)
		if err != nil {
			return 0, err
		}
		dropped += int(r.DroppedKeywords)
	}
	return dropped, nil
}

// Finish implements Sink.
func (s *Account) Finish(ctx context.Context, m migrate.Mailbox) error {
	_, err := call(ctx, s.Admin.FinishImport, &adminpb.FinishImportRequest{
		Address:   s.Address,
		AccountId: s.ID,
		Mailbox:   m.Name,
		UidNext:   m.UIDNext,
		Back:      s.Back,
	})
	return err
}

// ImportUIDLs implements Sink.
func (s *Account) ImportUIDLs(
	ctx context.Context, step string, former map[uint32]string, listed bool,
) ([]uint32, error) {
	ctx, cancel := context.WithTimeout(ctx, callTime*time.Duration(1+len(former)/callMessages))
	defer cancel()
	st, err := s.Admin.ImportUIDLs(ctx)
	if err != nil {
		return nil, err
	}
	// CloseAndReceive returns the reason for a failed Send.
	sendErr := s.sendUIDLs(st.Send, step, former, listed)
	r, err := st.CloseAndReceive()
	if err != nil {
		return nil, err
	}
	if sendErr != nil {
		return nil, io.ErrShortWrite
	}
	return r.Different, nil
}

// sendUIDLs sends the UIDLs in pages. The last page also names the account and the step.
func (s *Account) sendUIDLs(
	send func(*adminpb.ImportUIDLsRequest) error, step string, former map[uint32]string, listed bool,
) error {
	const maxUIDL = 512 // the node refuses far shorter ones
	q := &adminpb.ImportUIDLsRequest{}
	for uid, uidl := range former {
		uidl = uidl[:min(len(uidl), maxUIDL)]
		q.Messages = append(q.Messages, &adminpb.ImportedMessage{Uid: uid, Uidl: []byte(uidl)})
		if len(q.Messages) == callMessages {
			if err := send(q); err != nil {
				return err
			}
			q = &adminpb.ImportUIDLsRequest{}
		}
	}
	q.Address = s.Address
	q.AccountId = s.ID
	q.Source = s.Source
	q.Step = step
	q.Listed = listed
	return send(q)
}

// Subscribe implements Sink.
func (s *Account) Subscribe(ctx context.Context, names []string) error {
	if s.Back != "" {
		return nil // restoring one mailbox does not change subscriptions
	}
	_, err := call(ctx, s.Admin.ImportSubscriptions, &adminpb.ImportSubscriptionsRequest{
		Address:   s.Address,
		AccountId: s.ID,
		Names:     names,
	})
	return err
}

// Transient implements Sink. It is true if the node has no quorum, the
// connection broke, or the mailbox changed since it was listed.
func (s *Account) Transient(err error) bool {
	var ce *connect.Error
	if !errors.As(err, &ce) || errors.Is(err, context.Canceled) {
		return false
	}
	switch ce.Code() {
	case connect.CodeUnavailable, connect.CodeDeadlineExceeded, connect.CodeAborted:
		return true
	}
	return !connect.IsWireError(err)
}
