package commit

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
)

// ChangeRecord applies edit to the cluster's record of the given name (see lookup.ReadRecord), and
// again after a conflict. So edit must not change the directory, and all else that it does must be
// safe to repeat. ChangeRecord returns any error of edit, and mailstore.ErrLimit if the JSON exceeds
// command.MaxClusterRecord. It commits nothing if the JSON stays the same, and stores no bytes for
// the zero T. The name is not secret.
//
// A new name needs no further code: every record is resealed, backed up and restored.
func ChangeRecord[T any](ctx context.Context, w *Writer, name string, edit func(*T) error) error {
	return w.retryOnConflict(ctx, func(ctx context.Context) error {
		r := w.cfg.Directory.Read()
		row, _, err := r.ClusterRecord(name)
		if err := errors.Join(err, r.Close()); err != nil {
			return err
		}
		value, err := lookup.OpenRecord[T](w.cfg.Lookup, name, row.Value)
		if err != nil {
			return err
		}
		plain, changed, err := editRecord(value, edit)
		if err != nil {
			return err
		}
		if !changed {
			return nil
		}
		return w.putRecord(ctx, name, plain, &row.Version)
	})
}

// SetRecord is ChangeRecord for a value that does not depend on the former one. It does not open
// that, so it also replaces a damaged record, and it always commits.
func SetRecord[T any](ctx context.Context, w *Writer, name string, value T) error {
	return w.retryOnConflict(ctx, func(ctx context.Context) error {
		plain, err := encodeRecord(value)
		if err != nil {
			return err
		}
		return w.putRecord(ctx, name, plain, nil)
	})
}

// putRecord stores the JSON of a record of the cluster, if the record has the expected version or
// that is nil. It wipes plain, which may hold keys.
func (w *Writer) putRecord(ctx context.Context, name string, plain []byte, expect *uint64) error {
	defer clear(plain)
	if len(plain) > command.MaxClusterRecord {
		return fmt.Errorf("%w: the record %s would have %d bytes", mailstore.ErrLimit, name, len(plain))
	}
	sealed, err := rowseal.SealRecord(w.cfg.Ring, name, plain)
	if err != nil {
		return fmt.Errorf("seal the record %s: %w", name, err)
	}
	c := &commandpb.PutClusterRecord{Name: name, Value: sealed, Expect: expect}
	return w.proposeGuarded(ctx, &commandpb.Command{Op: &commandpb.Command_PutClusterRecord{PutClusterRecord: c}})
}

// ChangeAccountRecord is ChangeRecord for a record of an account (see
// lookup.ReadAccountRecord), which holds at most command.MaxAccountRecord bytes and is erased with
// the account. It also works for a suspended account. It empties no cache of package lookup, so
// terms and aliases need ChangeAccount.
func ChangeAccountRecord[T any](
	ctx context.Context, w *Writer, id mailstore.AccountID, name string, edit func(*T) error,
) error {
	return w.retryOnConflict(ctx, func(ctx context.Context) error {
		a, err := w.cfg.Lookup.Open(ctx, id)
		if err != nil {
			return err
		}
		value, version, err := lookup.ReadAccountRecord[T](a, name)
		if err != nil {
			return err
		}
		plain, changed, err := editRecord(value, edit)
		if err != nil {
			return err
		}
		if !changed {
			return nil
		}
		c := &commandpb.PutRecord{
			Account: uint64(id),
			Name:    name,
			Version: version,
			Value:   rowseal.SealAccountRecord(a.Keys(), name, plain),
		}
		return w.proposeGuarded(ctx, &commandpb.Command{Op: &commandpb.Command_PutRecord{PutRecord: c}})
	})
}

// errOutdated means that the directory changed between a read and the command built from it. It is
// distinct from mailstore.ErrConflict, which an edit may return for reasons of its own.
var errOutdated = fmt.Errorf("%w", mailstore.ErrConflict)

// retryOnConflict brings the directory up to date and calls attempt, until that returns anything
// but errOutdated.
func (w *Writer) retryOnConflict(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	for {
		if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
			return err
		}
		err := attempt(ctx)
		if !errors.Is(err, errOutdated) || ctx.Err() != nil {
			return err
		}
	}
}

// proposeGuarded proposes a command that names the versions it was built from. It returns
// errOutdated if one of them has changed.
func (w *Writer) proposeGuarded(ctx context.Context, c *commandpb.Command) error {
	_, err := w.proposeToDirectory(ctx, c)
	if errors.Is(err, mailstore.ErrConflict) {
		return errOutdated
	}
	return err
}

// editRecord returns the JSON of a record after edit, which is nil for the zero T, and reports
// whether the edit has changed it.
func editRecord[T any](value T, edit func(*T) error) (plain []byte, changed bool, err error) {
	before, err := encodeRecord(value)
	if err != nil {
		return nil, false, err
	}
	defer clear(before)
	if err := edit(&value); err != nil {
		return nil, false, err
	}
	after, err := encodeRecord(value)
	if err != nil {
		return nil, false, err
	}
	return after, !bytes.Equal(after, before), nil
}

// encodeRecord returns the JSON of a record, or nil if it is that of the zero T.
func encodeRecord[T any](value T) ([]byte, error) {
	zero, err := json.Marshal(new(T))
	if err != nil {
		return nil, err
	}
	plain, err := json.Marshal(&value)
	if err != nil {
		return nil, err
	}
	if bytes.Equal(plain, zero) {
		return nil, nil
	}
	return plain, nil
}

// ChangeTerms applies edit to an account's terms. The directory has them first; the mail
// group follows, by the driver if this is interrupted.
func (w *Writer) ChangeTerms(ctx context.Context, id mailstore.AccountID, edit func(*lookup.Terms) error) error {
	if err := w.ChangeAccount(ctx, id, func(c *AccountChange) error { return edit(&c.Terms) }); err != nil {
		return err
	}
	return w.finishPendingChange(ctx, id)
}
