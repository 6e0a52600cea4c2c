package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// RiskMix is the risk of importing into an account that has other mail.
const RiskMix = "mix-mail"

const (
	// maxBatch bounds the bytes of one ImportMessages: a message of maximum size,
	// preceded by small ones.
	maxBatch = 136 << 20
	// maxBatchMessages bounds its messages.
	maxBatchMessages = 1000
	// maxImports is how many batches are in memory at a time; others wait.
	maxImports = 2
	// importTimeout is how long one batch may make no progress once it is here.
	importTimeout = 60 * time.Second
	// maxImportKeywords is the number of keywords kept per message.
	maxImportKeywords = 100
	// maxSourceName bounds the name of an import's source, in bytes.
	maxSourceName = 4096
)

// BeginImport makes an account ready for mail from a source.
func (s *Server) BeginImport(ctx context.Context, r *adminpb.BeginImportRequest) (*adminpb.BeginImportResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if r.Restore {
		_, err := s.openForRestore(ctx, r.Address)
		return &adminpb.BeginImportResponse{}, err
	}
	a, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	if r.Source == "" || len(r.Source) > maxSourceName {
		return nil, invalidError("an import has a source with a name of at most %d bytes", maxSourceName)
	}
	mix := slices.Contains(r.AcceptRisk, RiskMix)
	err = s.c.Commit.BeginImport(ctx, a, r.Source, mix)
	if errors.Is(err, mailstore.ErrExists) {
		return nil, connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf(
			"the account has mail that did not come from this source, "+
				"which may be only a notice about a new forward or share; "+
				"nothing was changed (--accept-risk=%s to add to it, with new UIDs where mailboxes are not new)", RiskMix))
	}
	return &adminpb.BeginImportResponse{}, err
}

// OpenImport prepares a mailbox and returns the progress of its import.
func (s *Server) OpenImport(ctx context.Context, r *adminpb.OpenImportRequest) (*adminpb.ImportPlace, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if r.Restore {
		return s.openRestoredMailbox(ctx, r)
	}
	a, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	if err := checkNameFree(a, r.Back); err != nil {
		return nil, err
	}
	box, err := s.findOrCreateMailbox(ctx, a, r.Mailbox, mailstore.SpecialUse(r.SpecialUse))
	if err != nil {
		return nil, err
	}
	what := commit.Adoption{UIDValidity: r.UidValidity, ModSeq: mailstore.ModSeq(r.ModSeq), Again: r.Back != ""}
	_, err = s.c.Commit.Adopt(ctx, a, box.ID, what)
	isRefused := errors.Is(err, mailstore.ErrConflict) || errors.Is(err, mailstore.ErrExists)
	if what.Again && isRefused {
		return nil, connect.NewError(connect.CodeFailedPrecondition, errors.New(
			"another mailbox has its UIDVALIDITY now: it can only come back with new UIDs"))
	}
	// Otherwise a mailbox that cannot take the source's UIDs keeps its own, and the answer says so.
	if err != nil && !isRefused && !errors.Is(err, mailstore.ErrLimit) {
		return nil, err
	}
	if err := a.Sync(ctx); err != nil {
		return nil, err
	}
	return importPosition(a, box.ID)
}

// findOrCreateMailbox returns the mailbox of a name, and creates it if there is none.
func (s *Server) findOrCreateMailbox(
	ctx context.Context, a *lookup.Account, name string, use mailstore.SpecialUse,
) (mailstore.Mailbox, error) {
	box, err := a.Mailbox(name)
	if !errors.Is(err, mailstore.ErrNoMailbox) {
		return box, err
	}
	err = s.createForImport(ctx, a, name, use)
	if err != nil && !errors.Is(err, mailstore.ErrMailboxExists) {
		return mailstore.Mailbox{}, err
	}
	if err := a.Sync(ctx); err != nil {
		return mailstore.Mailbox{}, err
	}
	return a.Mailbox(name)
}

// createForImport creates a mailbox. If a mailbox that was never used has the same
// special use, it is renamed instead, so that clients do not find two Sent mailboxes.
func (s *Server) createForImport(ctx context.Context, a *lookup.Account, name string, use mailstore.SpecialUse) error {
	if use != 0 {
		unused, found, err := findUnusedMailbox(a, use, name)
		if err != nil {
			return err
		}
		if found {
			return s.c.Commit.Rename(ctx, a, unused, name)
		}
	}
	_, err := s.c.Commit.Create(ctx, a, name, use)
	return err
}

// findUnusedMailbox returns the name of a mailbox with this special use that was never used and
// can be renamed to newName without moving others.
func findUnusedMailbox(a *lookup.Account, use mailstore.SpecialUse, newName string) (string, bool, error) {
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return "", false, err
	}
	for _, b := range boxes {
		if b.SpecialUse != use || b.UIDNext != 1 {
			continue
		}
		isInferior := func(other mailstore.Mailbox) bool { return lookup.Inferior(other.Name, b.Name) }
		if lookup.Inferior(newName, b.Name) || slices.ContainsFunc(boxes, isInferior) {
			continue
		}
		_, kept, err := a.Imported(b.ID)
		if err != nil {
			return "", false, err
		}
		if !kept {
			return b.Name, true, nil
		}
	}
	return "", false, nil
}

// checkNameFree returns an error if a mailbox has the name. It ignores an empty name.
func checkNameFree(a *lookup.Account, name string) error {
	if name == "" {
		return nil
	}
	_, err := a.Mailbox(name)
	if err == nil {
		return connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf(
			"there is a mailbox %q: only one that was deleted can come back", name))
	}
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return nil
	}
	return err
}

func importPosition(a *lookup.Account, box mailstore.MailboxID) (*adminpb.ImportPlace, error) {
	m, err := a.MailboxByID(box)
	if err != nil {
		return nil, err
	}
	last, kept, err := a.Imported(box)
	if err != nil {
		return nil, err
	}
	return &adminpb.ImportPlace{
		UidValidity: m.UIDValidity,
		Last:        uint32(last),
		Kept:        kept,
		UidNext:     uint32(m.UIDNext),
	}, nil
}

// ImportMessages stores a batch.
func (s *Server) ImportMessages(
	ctx context.Context, st *connect.ClientStream[adminpb.ImportMessagesRequest],
) (*adminpb.ImportMessagesResponse, error) {
	select {
	case s.imports <- struct{}{}:
		defer func() { <-s.imports }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	batch, err := receiveBatch(st)
	if err != nil {
		return nil, err
	}
	target, msgs, dropped := batch.target, batch.msgs, batch.droppedKeywords
	ctx, cancel := cluster.WithStallTimeout(ctx, importTimeout)
	defer cancel()
	open := s.c.Provision.Accounts.OpenForImport
	if target.Restore {
		open = s.openForRestore
	}
	a, err := open(provision.ExpectAccount(ctx, target.AccountId), target.Address)
	if err != nil {
		return nil, err
	}
	box, err := a.Mailbox(target.Mailbox)
	if err != nil {
		return nil, err
	}
	n, err := s.c.Commit.Import(ctx, a, box.ID, msgs, target.KeepUids)
	if errors.Is(err, mailstore.ErrLimit) {
		// The account has too many keywords. Store the messages without new ones.
		known, kerr := knownKeywords(a)
		if kerr != nil {
			return nil, kerr
		}
		for i := n; i < len(msgs); i++ {
			dropped += known.filter(&msgs[i].Keywords)
		}
		_, err = s.c.Commit.Import(ctx, a, box.ID, msgs[n:], target.KeepUids)
	}
	if errors.Is(err, mailstore.ErrConflict) {
		return nil, connect.NewError(connect.CodeAborted, errors.New(
			"a delivery or another import changed the mailbox; run the command again"))
	}
	if errors.Is(err, mailstore.ErrTooBig) || errors.Is(err, cluster.ErrTooLarge) {
		// The error concerns one message, which the importer leaves out.
		return nil, connect.NewError(connect.CodeOutOfRange, err)
	}
	if err != nil {
		return nil, err
	}
	return &adminpb.ImportMessagesResponse{Stored: uint32(len(msgs)), DroppedKeywords: dropped}, nil
}

func malformedError(what string) error {
	return connect.NewError(connect.CodeInvalidArgument, errors.New("import: "+what))
}

// importBatch collects the stream of one ImportMessages: a target, and then messages, each
// followed by its bytes.
type importBatch struct {
	target          *adminpb.ImportMessagesRequest_Target
	msgs            []commit.ImportMessage
	droppedKeywords uint32
	size            int // the announced bytes of all messages
	missing         int // the bytes of the last message that have not arrived yet
}

// receiveBatch reads a batch and indexes its messages.
func receiveBatch(st *connect.ClientStream[adminpb.ImportMessagesRequest]) (*importBatch, error) {
	b := &importBatch{}
	for st.Receive() {
		if err := b.addPart(st.Msg()); err != nil {
			return nil, err
		}
	}
	if err := st.Err(); err != nil {
		return nil, err
	}
	if b.target == nil || b.missing > 0 || len(b.msgs) == 0 {
		return nil, malformedError("the batch is incomplete")
	}
	return b, nil
}

func (b *importBatch) addPart(r *adminpb.ImportMessagesRequest) error {
	switch p := r.Part.(type) {
	case *adminpb.ImportMessagesRequest_Target_:
		if b.target != nil {
			return malformedError("two targets")
		}
		b.target = p.Target
		return nil
	case *adminpb.ImportMessagesRequest_Message_:
		return b.beginMessage(p.Message)
	case *adminpb.ImportMessagesRequest_Octets:
		return b.appendBytes(p.Octets)
	default:
		return malformedError("an unknown part")
	}
}

func (b *importBatch) beginMessage(m *adminpb.ImportMessagesRequest_Message) error {
	if b.target == nil || b.missing > 0 || m.Size == 0 {
		return malformedError("a message in the wrong place, or without octets")
	}
	b.size += int(m.Size)
	if b.size > maxBatch || len(b.msgs) >= maxBatchMessages {
		return malformedError("too much at once")
	}
	if b.target.Restore != (m.Uid == 0) {
		return malformedError("a message has a UID unless it is restored")
	}
	b.missing = int(m.Size)
	msg, dropped := convertImported(m, b.target.Source)
	b.droppedKeywords += dropped
	b.msgs = append(b.msgs, msg)
	return nil
}

// appendBytes continues the last message, and indexes it once it is complete.
func (b *importBatch) appendBytes(data []byte) error {
	if b.missing == 0 || len(data) > b.missing {
		return malformedError("more octets than the message has")
	}
	msg := &b.msgs[len(b.msgs)-1]
	msg.Raw = append(msg.Raw, data...)
	b.missing -= len(data)
	if b.missing > 0 {
		return nil
	}
	return indexImported(msg, b.target.Restore)
}

// convertImported returns a message without its octets, and the number of keywords that it loses.
func convertImported(m *adminpb.ImportMessagesRequest_Message, source string) (x commit.ImportMessage, dropped uint32) {
	x = commit.ImportMessage{
		Source: mailstore.UID(m.Uid),
		From:   source,
		Origin: mailstore.Origin(m.Origin),
	}
	x.Flags = mailstore.Flags(m.Flags) & mailstore.AllFlags
	for _, k := range m.Keywords {
		if lookup.CheckKeyword(k) != nil || len(x.Keywords) >= maxImportKeywords {
			dropped++
			continue
		}
		x.Keywords = append(x.Keywords, k)
	}
	x.InternalDate = messageDate(m.Date, m.Zone)
	return x, dropped
}

// indexImported checks and indexes a message whose octets have all arrived.
func indexImported(x *commit.ImportMessage, isRestore bool) error {
	err := ingest.CheckHeader(x.Raw)
	if err != nil && !isRestore { // what was stored once can be stored again
		// With this code the importer leaves out and names the message.
		return connect.NewError(connect.CodeOutOfRange, err)
	}
	x.Message, err = ingest.Message(x.Raw)
	return err
}

// messageDate returns the time of a message in its zone, which is given in minutes.
func messageDate(seconds int64, zone int32) time.Time {
	const minutesPerDay = 24 * 60
	if zone <= -minutesPerDay || zone >= minutesPerDay {
		zone = 0
	}
	return time.Unix(seconds, 0).In(time.FixedZone("", int(zone)*60))
}

// FinishImport raises UIDNEXT to the source's.
func (s *Server) FinishImport(ctx context.Context, r *adminpb.FinishImportRequest) (*adminpb.ImportPlace, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	box, err := a.Mailbox(r.Mailbox)
	if errors.Is(err, mailstore.ErrNoMailbox) && r.Back != "" {
		// The answer to this call was lost.
		box, err = a.Mailbox(r.Back)
		if err != nil {
			return nil, err
		}
		return importPosition(a, box.ID)
	}
	if err != nil {
		return nil, err
	}
	_, kept, err := a.Imported(box.ID)
	if err != nil {
		return nil, err
	}
	if kept {
		if _, err := s.c.Commit.Adopt(ctx, a, box.ID, commit.Adoption{UIDNext: mailstore.UID(r.UidNext)}); err != nil {
			return nil, err
		}
		if err := a.Sync(ctx); err != nil {
			return nil, err
		}
	}
	if r.Back != "" {
		if err := s.c.Commit.Rename(ctx, a, r.Mailbox, r.Back); err != nil {
			return nil, err
		}
		if err := a.Sync(ctx); err != nil {
			return nil, err
		}
	}
	return importPosition(a, box.ID)
}

// ImportSubscriptions replaces an account's subscriptions, because the defaults may
// name mailboxes that the user never had. An account with other mail keeps its own.
func (s *Server) ImportSubscriptions(
	ctx context.Context, r *adminpb.ImportSubscriptionsRequest,
) (*adminpb.ImportSubscriptionsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	a, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	out := &adminpb.ImportSubscriptionsResponse{}
	want := map[string]bool{}
	for _, n := range r.Names {
		clean, err := lookup.CleanName(n)
		if err != nil {
			out.Refused = append(out.Refused, n)
			continue
		}
		want[clean] = true
	}
	have, err := a.Subscriptions()
	if err != nil {
		return nil, err
	}
	used, err := hasOther(a)
	if err != nil {
		return nil, err
	}
	for _, n := range have {
		if want[n] || used {
			delete(want, n)
			continue
		}
		if err := s.c.Commit.Subscribe(ctx, a, n, false); err != nil {
			return nil, err
		}
	}
	for n := range want {
		if err := s.c.Commit.Subscribe(ctx, a, n, true); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// hasOther reports whether an account has a mailbox with mail into which nothing was
// imported.
func hasOther(a *lookup.Account) (bool, error) {
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return false, err
	}
	for i := range boxes {
		last, kept, err := a.Imported(boxes[i].ID)
		if err != nil {
			return false, err
		}
		if boxes[i].Exists > 0 && last == 0 && !kept {
			return true, nil
		}
	}
	return false, nil
}
