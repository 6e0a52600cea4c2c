package command

import (
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
)

// EncodeUIDs returns a set in wire form.
func EncodeUIDs(s mailstore.UIDSet) []*commandpb.UIDRange {
	if len(s) == 0 {
		return nil
	}
	out := make([]*commandpb.UIDRange, len(s))
	all := make([]commandpb.UIDRange, len(s))
	for i, r := range s {
		all[i].First = uint32(r.First)
		all[i].Last = uint32(r.Last)
		out[i] = &all[i]
	}
	return out
}

// DecodeUIDs is the inverse of EncodeUIDs.
func DecodeUIDs(in []*commandpb.UIDRange) mailstore.UIDSet {
	if len(in) == 0 {
		return nil
	}
	out := make([]mailstore.Range, len(in))
	for i, r := range in {
		out[i] = mailstore.Range{First: mailstore.UID(r.First), Last: mailstore.UID(r.Last)}
	}
	return mailstore.MergeRanges(out)
}

// Err returns the store's error for a result code, or nil for OK.
func Err(c commandpb.Code) error {
	switch c {
	case commandpb.Code_OK:
		return nil
	case commandpb.Code_NO_ACCOUNT, commandpb.Code_GONE:
		return mailstore.ErrNoAccount
	case commandpb.Code_NO_MAILBOX:
		return mailstore.ErrNoMailbox
	case commandpb.Code_MAILBOX_EXISTS:
		return mailstore.ErrMailboxExists
	case commandpb.Code_OVER_QUOTA:
		return mailstore.ErrOverQuota
	case commandpb.Code_CONFLICT:
		return mailstore.ErrConflict
	case commandpb.Code_EXPIRED:
		return mailstore.ErrExpired
	case commandpb.Code_LIMIT:
		return mailstore.ErrLimit
	case commandpb.Code_NOT_PERMITTED:
		return mailstore.ErrNotPermitted
	case commandpb.Code_EXISTS:
		return mailstore.ErrExists
	case commandpb.Code_NO_SUCH:
		return mailstore.ErrExpunged
	case commandpb.Code_LEVEL:
		return ErrLevel
	default:
		return ErrInvalid
	}
}
