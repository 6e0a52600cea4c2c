package admin

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/pop3/uidl"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// importPage bounds the messages that one call lists, hashes or updates.
	importPage = 1000
	// maxHashBytes is the amount of mail after which HashImportMessages answers.
	maxHashBytes = 64 << 20
)

// ListImportMailboxes returns the names of the mailboxes that hold mail.
func (s *Server) ListImportMailboxes(
	ctx context.Context, r *adminpb.ListImportMailboxesRequest,
) (*adminpb.ListImportMailboxesResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return nil, err
	}
	out := &adminpb.ListImportMailboxesResponse{}
	for i := range boxes {
		if boxes[i].Exists > 0 {
			out.Names = append(out.Names, boxes[i].Name)
		}
	}
	return out, nil
}

func (s *Server) openMailbox(ctx context.Context, address, name string) (*lookup.Account, mailstore.Mailbox, error) {
	a, err := s.c.Provision.Directory.Open(ctx, address)
	if err != nil {
		return nil, mailstore.Mailbox{}, err
	}
	box, err := a.Mailbox(name)
	return a, box, err
}

// ListImportMessages returns a page of messages with their origins. It reads no bodies.
func (s *Server) ListImportMessages(
	ctx context.Context, r *adminpb.ListImportMessagesRequest,
) (*adminpb.ListImportMessagesResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, box, err := s.openMailbox(ctx, r.Address, r.Mailbox)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return &adminpb.ListImportMessagesResponse{}, nil
	}
	if err != nil {
		return nil, err
	}
	msgs, err := s.exportPage(a, box.ID, mailstore.UID(max(r.First, 1)), importPage)
	if err != nil {
		return nil, err
	}
	out := &adminpb.ListImportMessagesResponse{UidValidity: box.UIDValidity}
	for _, m := range msgs {
		out.Messages = append(out.Messages, &adminpb.ImportedMessage{
			Uid:      uint32(m.UID),
			Flags:    uint32(m.Flags & mailstore.AllFlags),
			Keywords: m.Keywords,
			Size:     m.Size,
			Origin:   uint64(a.Origin(m.Content, r.Source, box.ID)),
		})
	}
	if len(msgs) == importPage {
		out.Next = uint32(msgs[importPage-1].UID) + 1
	}
	return out, nil
}

// HashImportMessages returns the SHA-256 of whole messages.
func (s *Server) HashImportMessages(
	ctx context.Context, r *adminpb.HashImportMessagesRequest,
) (*adminpb.HashImportMessagesResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	a, box, err := s.openMailbox(ctx, r.Address, r.Mailbox)
	if err != nil {
		return nil, err
	}
	out := &adminpb.HashImportMessagesResponse{}
	total := int64(0)
	for i, uid := range r.Uids {
		sum, size, err := hashMessage(ctx, a, box.ID, uid, r.Uids[i+1:], r.Relaxed)
		isUnreadable := errors.Is(err, mailstore.ErrLocked) || errors.Is(err, mailstore.ErrDamaged) ||
			errors.Is(err, mailstore.ErrExpunged)
		if err != nil && !isUnreadable {
			return nil, err
		}
		out.Sha256 = append(out.Sha256, sum)
		total += size
		if total >= maxHashBytes || len(out.Sha256) == importPage {
			break
		}
	}
	return out, nil
}

// hashMessage returns the hash and the size of a message. The caller asks for the later UIDs next.
func hashMessage(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, uid uint32, later []uint32, relaxed bool,
) (sum []byte, size int64, err error) {
	var c *lookup.Content
	v := a.Read()
	defer v.Close()
	err = v.Messages(box, uidRanges(uid), func(m *mailstore.Message) (err error) {
		c, err = v.Content(m.Content)
		return err
	})
	v.Close()
	if err != nil {
		return nil, 0, err
	}
	if c == nil {
		return nil, 0, nil
	}
	b, err := a.OpenWholeBody(ctx, c)
	if err != nil {
		return nil, 0, err
	}
	defer b.Close()
	if b.IsOffloaded() {
		next := slices.Clone(later[:min(len(later), lookup.PrefetchMessages)]) // uidRanges sorts it
		a.PrefetchForecast(ctx, box, lookup.Forecast{UIDs: uidRanges(next...)}, true)
	}
	if relaxed {
		sum, err := message.HashRelaxed(io.NewSectionReader(b, 0, b.Size()))
		return sum[:], b.Size(), err
	}
	h := sha256.New()
	if err := b.WriteRange(h, 0, b.Size()); err != nil {
		return nil, 0, err
	}
	return h.Sum(nil), b.Size(), nil
}

func uidRanges(uids ...uint32) (out []mailstore.Range) {
	slices.Sort(uids)
	for _, u := range slices.Compact(uids) {
		out = append(out, mailstore.Range{First: mailstore.UID(u), Last: mailstore.UID(u)})
	}
	return out
}

// UpdateImport sets flags, renumbers messages and removes imported messages.
func (s *Server) UpdateImport(ctx context.Context, r *adminpb.UpdateImportRequest) (*adminpb.UpdateImportResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	if len(r.SetFlags)+len(r.Renumber)+len(r.Remove) > importPage {
		return nil, malformedError("too many messages in one update")
	}
	a, box, err := s.openMailbox(ctx, r.Address, r.Mailbox)
	if err != nil {
		return nil, err
	}
	if box.UIDValidity != r.UidValidity {
		return nil, connect.NewError(connect.CodeFailedPrecondition, errors.New(
			"the mailbox was replaced during the import; run the command again"))
	}
	dropped, err := s.setImportedFlags(ctx, a, box.ID, r.SetFlags)
	if err != nil {
		return nil, err
	}
	if mailstore.UID(r.UidNext) > box.UIDNext {
		_, err = s.c.Commit.Adopt(ctx, a, box.ID, commit.Adoption{UIDNext: mailstore.UID(r.UidNext)})
		if err != nil {
			return nil, err
		}
	}
	if len(r.Renumber) > 0 {
		// A move is atomic: the message exists at every moment.
		if _, err := s.c.Commit.Copy(ctx, a, box.ID, uidRanges(r.Renumber...), box.ID, true); err != nil {
			return nil, err
		}
	}
	if len(r.Remove) > 0 {
		if err := s.removeImported(ctx, a, box.ID, r.Source, r.Remove); err != nil {
			return nil, err
		}
	}
	return &adminpb.UpdateImportResponse{DroppedKeywords: dropped}, nil
}

// setImportedFlags proposes one change for each distinct set of flags.
func (s *Server) setImportedFlags(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, msgs []*adminpb.ImportedMessage,
) (dropped uint32, err error) {
	changes := map[string]commit.FlagChange{}
	uids := map[string][]uint32{}
	for _, m := range msgs {
		key := fmt.Sprint(m.Flags, m.Keywords)
		changes[key] = commit.FlagChange{
			Mode:     commit.Set,
			Flags:    mailstore.Flags(m.Flags) & mailstore.AllFlags,
			Keywords: m.Keywords,
		}
		uids[key] = append(uids[key], m.Uid)
	}
	for key, c := range changes {
		set := uidRanges(uids[key]...)
		_, err := s.c.Commit.Store(ctx, a, box, set, c)
		if errors.Is(err, mailstore.ErrLimit) {
			var known keywordSet
			known, err = knownKeywords(a)
			if err != nil {
				return 0, err
			}
			dropped += known.filter(&c.Keywords)
			_, err = s.c.Commit.Store(ctx, a, box, set, c)
		}
		if err != nil {
			return 0, err
		}
	}
	return dropped, nil
}

// removeImported removes those of the messages that were imported from source.
func (s *Server) removeImported(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, source string, uids []uint32,
) error {
	var imported []uint32
	v := a.Read()
	defer v.Close()
	err := v.Messages(box, uidRanges(uids...), func(m *mailstore.Message) error {
		if a.Origin(m.Content, source, box) == 0 {
			return nil
		}
		// One random id in 2^32 looks imported. Only delivered mail has a prefix.
		c, err := v.Content(m.Content)
		isLocked := errors.Is(err, mailstore.ErrLocked)
		if err != nil && !isLocked {
			return err
		}
		if isLocked || len(c.Prefix) == 0 {
			imported = append(imported, uint32(m.UID))
		}
		return nil
	})
	v.Close()
	if err != nil {
		return err
	}
	if len(imported) == 0 {
		return nil
	}
	return s.c.Commit.Remove(ctx, a, box, uidRanges(imported...))
}

// ImportUIDLs compares or stores the UIDLs that the messages of INBOX had on another server.
func (s *Server) ImportUIDLs(
	ctx context.Context, st *connect.ClientStream[adminpb.ImportUIDLsRequest],
) (*adminpb.ImportUIDLsResponse, error) {
	q := &adminpb.ImportUIDLsRequest{}
	former := map[mailstore.UID]string{}
	out := &adminpb.ImportUIDLsResponse{}
	size := 0
	for st.Receive() {
		q = st.Msg()
		size += proto.Size(q)
		if size > maxBatch {
			return nil, malformedError("too many UIDLs")
		}
		for _, m := range q.Messages {
			former[mailstore.UID(m.Uid)] = string(m.Uidl)
		}
	}
	if err := st.Err(); err != nil {
		return nil, err
	} else if _, ok := former[0]; ok {
		return nil, malformedError("a UIDL has no UID")
	}
	a, err := s.c.Provision.Directory.Open(provision.ExpectAccount(ctx, q.AccountId), q.Address)
	if err != nil {
		return nil, err
	}
	switch q.Step {
	case "begin":
		err = uidl.BeginImport(ctx, s.c.Commit, a)
	case "finish":
		out.Different, err = uidl.FinishImport(ctx, s.c.Commit, a, uidl.Former{
			Source: q.Source,
			Listed: q.Listed,
			UIDLs:  former,
		})
	default:
		out.Different, err = uidl.CompareFormer(a, former)
	}
	return out, err
}

// keywordSet holds keywords in lower case.
type keywordSet map[string]bool

func knownKeywords(a *lookup.Account) (keywordSet, error) {
	v := a.Read()
	defer v.Close()
	words, err := v.Keywords()
	if err != nil {
		return nil, err
	}
	set := keywordSet{}
	for _, w := range words {
		set[strings.ToLower(w)] = true
	}
	return set, nil
}

// filter removes the words that are not in the set and returns their number.
func (set keywordSet) filter(words *[]string) uint32 {
	n := len(*words)
	*words = slices.DeleteFunc(*words, func(w string) bool { return !set[strings.ToLower(w)] })
	return uint32(n - len(*words))
}
