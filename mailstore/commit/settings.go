package commit

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

// ChangeSetting replaces a cluster setting with the result of change, and retries on
// conflict. It returns any error of change. The caller seals the value.
func (w *Writer) ChangeSetting(ctx context.Context, name string, change func(old []byte) ([]byte, error)) error {
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	for {
		if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
			return err
		}
		r := w.cfg.Directory.Read()
		row, _, err := r.Setting(name)
		if err := errors.Join(err, r.Close()); err != nil {
			return err
		}
		value, err := change(row.Value)
		if err != nil {
			return err
		}
		c := &commandpb.PutSetting{Name: name, Value: value, Expect: &row.Version}
		_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_PutSetting{PutSetting: c}})
		if !errors.Is(err, mailstore.ErrConflict) || ctx.Err() != nil {
			return err
		}
	}
}

var errSameRecord = errors.New("the record is unchanged")

// ChangeRecord applies edit to the cluster's record of the given name (see
// lookup.ReadRecord), and again after a conflict. It returns any error of edit. It commits
// nothing if the JSON stays the same, and stores no bytes for the JSON of the zero T. The
// name is not secret, and a record holds at most command.MaxBlob bytes.
func ChangeRecord[T any](ctx context.Context, w *Writer, name string, edit func(*T) error) error {
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	setting := lookup.SettingsRecord + name
	err := w.ChangeSetting(ctx, setting, func(sealed []byte) ([]byte, error) {
		value, err := lookup.OpenRecord[T](w.cfg.Lookup, name, sealed)
		if err != nil {
			return nil, err
		}
		plain, err := editRecord(value, edit)
		if err != nil || plain == nil {
			return nil, err
		}
		return w.cfg.Ring.SealRoot(keyring.KindRecord, []byte(setting), plain)
	})
	if errors.Is(err, errSameRecord) {
		return nil
	}
	return err
}

// editRecord returns the JSON of a record after edit, nil for the zero T, or errSameRecord.
func editRecord[T any](value T, edit func(*T) error) ([]byte, error) {
	zero, zeroErr := json.Marshal(new(T))
	before, err := json.Marshal(&value)
	if err = errors.Join(zeroErr, err); err != nil {
		return nil, err
	}
	if err := edit(&value); err != nil {
		return nil, err
	}
	switch after, err := json.Marshal(&value); {
	case err != nil:
		return nil, err
	case bytes.Equal(after, before):
		return nil, errSameRecord
	case bytes.Equal(after, zero):
		return nil, nil
	default:
		return after, nil
	}
}

// ChangeAccountRecord is ChangeRecord for a record of an account (see
// lookup.ReadAccountRecord), which holds at most command.MaxAccountRecord bytes. It also works
// for a suspended account.
// It empties no cache of package lookup, so terms and aliases need ChangeAccount.
func ChangeAccountRecord[T any](ctx context.Context, w *Writer, id mailstore.AccountID, name string, edit func(*T) error) error {
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	for {
		if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
			return err
		}
		a, err := w.cfg.Lookup.Open(ctx, id)
		if err != nil {
			return err
		}
		value, version, err := lookup.ReadAccountRecord[T](a, name)
		if err != nil {
			return err
		}
		c := &commandpb.PutRecord{Account: uint64(id), Name: name, Version: version}
		switch plain, err := editRecord(value, edit); {
		case errors.Is(err, errSameRecord):
			return nil
		case err != nil:
			return err
		case plain != nil:
			c.Value = a.Keys().Seal(nil, keyring.KindRecord, []byte(name), plain)
		}
		_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_PutRecord{PutRecord: c}})
		if !errors.Is(err, mailstore.ErrConflict) || ctx.Err() != nil {
			return err
		}
	}
}

// ChangeTerms applies edit to an account's terms. The directory has them first; the mail
// group follows, by the driver if this is interrupted.
func (w *Writer) ChangeTerms(ctx context.Context, id mailstore.AccountID, edit func(*lookup.Terms) error) error {
	if err := w.ChangeAccount(ctx, id, func(c *AccountChange) error { return edit(&c.Terms) }); err != nil {
		return err
	}
	return w.finishPlan(ctx, id)
}
