package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/pop3/uidl"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// octetsAtATime is the size of the pieces in which bodies travel.
const octetsAtATime = 256 << 10

// ExportAccount streams an account: mailboxes, messages, scripts, further files, subscriptions.
// It sends nothing that is outside the request's limit.
func (s *Server) ExportAccount(
	ctx context.Context, r *adminpb.ExportAccountRequest, st *connect.ServerStream[adminpb.ExportAccountResponse],
) error {
	limit, err := export.ParseLimit(r.Since, r.Until, r.MetadataOnly)
	if err != nil {
		return err
	}
	for _, word := range limit.ListWords() {
		audit.AddDetail(ctx, word)
	}
	a, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return err
	}
	if a.Locked() {
		return connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf(
			"the mail of %[1]s is locked with its password: altmail account unlock %[1]s comes first", r.Address))
	}
	inv, err := export.TakeInventory(a, limit)
	if err != nil {
		return err
	}
	names, err := a.Subscriptions()
	if err != nil {
		return err
	}
	if !limit.IsMetadataOnly() {
		for _, m := range inv.Mailboxes {
			if err := exportMailbox(ctx, a, inv, m, st); err != nil {
				return err
			}
		}
	}
	if !limit.IsSet() {
		if err := exportScripts(a, st); err != nil {
			return err
		}
	}
	described, err := s.c.Exporter.WriteData(ctx, inv, func(name string) (io.Writer, error) {
		return fileSender{st}, st.Send(&adminpb.ExportAccountResponse{Part: &adminpb.ExportAccountResponse_File{File: name}})
	})
	if err != nil {
		return err
	}
	if limit.IsMetadataOnly() {
		part := &adminpb.ExportAccountResponse_Described{Described: uint64(described)}
		return st.Send(&adminpb.ExportAccountResponse{Part: part})
	}
	part := &adminpb.ExportAccountResponse_Subscriptions_{
		Subscriptions: &adminpb.ExportAccountResponse_Subscriptions{Names: names},
	}
	return st.Send(&adminpb.ExportAccountResponse{Part: part})
}

// exportMailbox sends a mailbox as the inventory has it.
func exportMailbox(
	ctx context.Context, a *lookup.Account, inv *export.Inventory, m export.Folder,
	st *connect.ServerStream[adminpb.ExportAccountResponse],
) error {
	part := &adminpb.ExportAccountResponse_Mailbox_{Mailbox: &adminpb.ExportAccountResponse_Mailbox{
		Name:        m.Name,
		UidValidity: m.UIDValidity,
		UidNext:     uint32(m.UIDNext),
		SpecialUse:  uint32(m.SpecialUse),
		Messages:    uint32(m.CountMessages()),
	}}
	if err := st.Send(&adminpb.ExportAccountResponse{Part: part}); err != nil {
		return err
	}
	uidls, err := uidl.Read(a)
	if err != nil {
		return err
	}
	if m.Name == lookup.Inbox {
		if err := uidls.Load(a); err != nil && !errors.Is(err, mailstore.ErrImporting) {
			return err
		}
	}
	return inv.ReadFolder(ctx, m, func(msg *mailstore.Message, b *lookup.Body) error {
		if m.Name != lookup.Inbox {
			return exportMessage(msg, "", b, st)
		}
		return exportMessage(msg, uidls.Find(msg.UID), b, st)
	})
}

// errPage ends a scan that has enough.
var errPage = errors.New("a page is full")

func (s *Server) exportPage(
	a *lookup.Account, box mailstore.MailboxID, from mailstore.UID, limit int,
) (out []mailstore.Message, err error) {
	v := a.Read()
	defer v.Close()
	err = v.Messages(box, []mailstore.Range{{First: from, Last: math.MaxUint32}}, func(m *mailstore.Message) error {
		out = append(out, *m)
		if len(out) == limit {
			return errPage
		}
		return nil
	})
	if errors.Is(err, errPage) {
		err = nil
	}
	return out, err
}

// fileSender sends the bytes of a file of an export.
type fileSender struct {
	st *connect.ServerStream[adminpb.ExportAccountResponse]
}

func (f fileSender) Write(p []byte) (n int, err error) {
	for piece := range slices.Chunk(p, octetsAtATime) {
		part := &adminpb.ExportAccountResponse_FileBytes{FileBytes: piece}
		if err := f.st.Send(&adminpb.ExportAccountResponse{Part: part}); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}

func exportMessage(
	m *mailstore.Message, uidl string, b *lookup.Body, st *connect.ServerStream[adminpb.ExportAccountResponse],
) (err error) {
	if b == nil {
		return st.Send(&adminpb.ExportAccountResponse{Part: &adminpb.ExportAccountResponse_Lost{Lost: uint32(m.UID)}})
	}
	_, zone := m.InternalDate.Zone()
	part := &adminpb.ExportAccountResponse_Message_{Message: &adminpb.ExportAccountResponse_Message{
		Uid:      uint32(m.UID),
		Flags:    uint32(m.Flags),
		Keywords: m.Keywords,
		Date:     m.InternalDate.Unix(),
		Zone:     int32(zone / 60),
		Size:     uint32(b.Size()),
		Uidl:     uidl,
	}}
	if err := st.Send(&adminpb.ExportAccountResponse{Part: part}); err != nil {
		return err
	}
	var buf []byte
	for off := int64(0); off < b.Size(); off += octetsAtATime {
		buf, err = b.AppendRange(buf[:0], off, min(octetsAtATime, b.Size()-off))
		if err != nil {
			return err
		}
		if err := st.Send(&adminpb.ExportAccountResponse{Part: &adminpb.ExportAccountResponse_Octets{Octets: buf}}); err != nil {
			return err
		}
	}
	return nil
}
