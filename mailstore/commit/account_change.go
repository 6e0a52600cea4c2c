package commit

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
)

// AccountChange is an account's current state, which the caller of ChangeAccount edits.
type AccountChange struct {
	// Account and Info are for reading.
	Account *lookup.Account
	Info    lookup.AccountInfo

	Terms      lookup.Terms
	Aliases    lookup.Aliases // not nil
	QuotaBytes uint64
	// Suspended is changed in the directory only. UpdateMailGroup must follow.
	Suspended bool
	// Add is a new address, Main the new main address, and Remove one to give up.
	Add, Main, Remove string
	// Distinct refuses an Add that looks like an address of another account.
	Distinct bool
	// Erase begins what CloseAccount does.
	Erase bool
	// Hold is how long Remove, or with Erase every address, is kept from other accounts.
	Hold time.Duration

	writer   *Writer
	settings []*commandpb.ChangeAccount_Setting
}

// DependOn makes the change take effect only if the named settings of the cluster stay as they
// are now. Otherwise ChangeAccount edits the account again. Call it before reading them.
func (c *AccountChange) DependOn(names ...string) (err error) {
	r := c.writer.cfg.Directory.Read()
	defer func() { err = errors.Join(err, r.Close()) }()
	for _, name := range names {
		row, _, err := r.Setting(name)
		if err != nil {
			return err
		}
		c.settings = append(c.settings, &commandpb.ChangeAccount_Setting{Name: name, Version: row.Version})
	}
	return nil
}

// ChangeAccount applies edit to an account, and again after a conflict, and commits the result
// in one step, unless nothing has changed. It returns any error of edit, mailstore.ErrExists if
// the new address is taken or held, mailstore.ErrNoAccount once erasure has begun, ErrNoDomain,
// and mailstore.ErrLimit. If it is interrupted, the driver brings the mail group
// up to date.
func (w *Writer) ChangeAccount(ctx context.Context, id mailstore.AccountID, edit func(*AccountChange) error) error {
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	for {
		c, copies, err := w.buildAccountChange(ctx, id, edit)
		if err != nil || c == nil {
			return err
		}
		if err = w.proposeAccountChange(ctx, c, copies); !errors.Is(err, mailstore.ErrConflict) || ctx.Err() != nil {
			return err
		}
	}
}

func (w *Writer) proposeAccountChange(ctx context.Context, c *commandpb.ChangeAccount, copies bool) error {
	_, err := w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_ChangeAccount{ChangeAccount: c}})
	if err != nil || !copies && !c.Erase {
		return err
	}
	if err := w.finishPlan(ctx, mailstore.AccountID(c.Id)); err != nil {
		w.Wake()
		return fmt.Errorf("the change has begun and will be finished automatically: %w", err)
	}
	return nil
}

// buildAccountChange returns the command for an edit, or nil. copies is set if it changes values
// that the mail group copies.
func (w *Writer) buildAccountChange(ctx context.Context, id mailstore.AccountID, edit func(*AccountChange) error) (c *commandpb.ChangeAccount, copies bool, err error) {
	if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
		return nil, false, err
	}
	// The version is read first, so a change of anything that is read later is a conflict.
	row, found, err := w.dirAccount(id)
	if err != nil {
		return nil, false, err
	} else if !found || lookup.Status(row.Status) >= lookup.Closing {
		return nil, false, mailstore.ErrNoAccount
	}
	a, err := w.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return nil, false, err
	}
	info, infoErr := w.cfg.Lookup.AccountByID(id)
	terms, termsVersion, termsErr := lookup.ReadAccountRecord[lookup.Terms](a, lookup.RecordTerms)
	aliases, aliasesVersion, aliasesErr := lookup.ReadAccountRecord[lookup.Aliases](a, lookup.RecordAliases)
	if err := errors.Join(infoErr, termsErr, aliasesErr); err != nil {
		return nil, false, err
	} else if len(info.Addresses) == 0 {
		return nil, false, mailstore.ErrNoAccount
	}
	ch := &AccountChange{Account: a, Info: info, Terms: terms, Aliases: lookup.Aliases{}, QuotaBytes: row.QuotaBytes, Suspended: info.Suspended, writer: w}
	maps.Copy(ch.Aliases, aliases)
	if err := edit(ch); err != nil {
		return nil, false, err
	}
	c = &commandpb.ChangeAccount{
		Id: uint64(id), Version: &row.Version, Step: new(uint32(ch.Terms.FindStep())), QuotaBytes: &ch.QuotaBytes, Erase: ch.Erase, Hold: millis(ch.Hold),
		Settings: ch.settings,
	}
	if ch.Suspended != info.Suspended {
		c.Suspended = &ch.Suspended
	}
	if err := w.sealAddresses(ctx, ch, c); err != nil {
		return nil, false, err
	}
	if maps.DeleteFunc(ch.Aliases, func(_ string, x lookup.Alias) bool { return x == lookup.Alias{} }); len(ch.Aliases) == 0 {
		ch.Aliases = nil
	}
	newTerms, termsErr := sealChangedRecord(a.Keys(), lookup.RecordTerms, termsVersion, terms, ch.Terms)
	newAliases, aliasesErr := sealChangedRecord(a.Keys(), lookup.RecordAliases, aliasesVersion, aliases, ch.Aliases)
	for _, r := range []*commandpb.PutRecord{newTerms, newAliases} {
		if r != nil {
			c.Records = append(c.Records, r)
		}
	}
	if len(c.Records) == 0 && c.Suspended == nil && !ch.Erase && ch.Add+ch.Main+ch.Remove == "" && ch.QuotaBytes == row.QuotaBytes {
		c = nil
	}
	copies = ch.QuotaBytes != row.QuotaBytes || ch.Terms.Copied != terms.Copied || ch.Terms.FormerUndelete.Keep != terms.FormerUndelete.Keep
	return c, copies, errors.Join(termsErr, aliasesErr)
}

// sealAddresses puts the addresses of a change into its command.
func (w *Writer) sealAddresses(ctx context.Context, ch *AccountChange, c *commandpb.ChangeAccount) error {
	if ch.Add != "" {
		shown, h, err := w.addressParts(ctx, ch.Add)
		if err != nil {
			return err
		}
		c.Add = &commandpb.Name{Hash: h[:], Sealed: ch.Account.Keys().SealAddress(h, shown).Sealed}
		if c.Traits, err = w.buildTraits(shown, ch.Distinct); err != nil {
			return err
		}
		c.Traits.Private = ch.Aliases[strings.ToLower(shown)].Claimed
	}
	if ch.Main != "" {
		_, h, err := w.cfg.Lookup.HashAddress(ch.Main)
		if err != nil {
			return err
		}
		c.Main = h[:]
	}
	if ch.Remove != "" {
		key, h, err := w.cfg.Lookup.HashAddress(ch.Remove)
		if err != nil {
			return err
		}
		c.Remove = h[:]
		delete(ch.Aliases, key)
	}
	return nil
}

// sealChangedRecord returns the command that replaces an account's record, or nil if it stays the same.
func sealChangedRecord[T any](k rowseal.Keys, name string, version uint64, before, after T) (*commandpb.PutRecord, error) {
	c := &commandpb.PutRecord{Name: name, Version: version}
	switch plain, err := editRecord(before, func(v *T) error { *v = after; return nil }); {
	case errors.Is(err, errSameRecord):
		return nil, nil
	case err != nil:
		return nil, err
	case plain != nil:
		c.Value = k.Seal(nil, keyring.KindRecord, []byte(name), plain)
	}
	return c, nil
}

// EraseAccount is CloseAccount, and keeps the addresses from other accounts for a time. It opens
// none of the account's records, which may be damaged.
func (w *Writer) EraseAccount(ctx context.Context, id mailstore.AccountID, hold time.Duration) error {
	err := w.proposeAccountChange(ctx, &commandpb.ChangeAccount{Id: uint64(id), Erase: true, Hold: millis(hold)}, false)
	if errors.Is(err, mailstore.ErrNoAccount) { // an earlier call may have begun it
		return w.CloseAccount(ctx, id)
	}
	return err
}

// UpdateMailGroup copies an account's limits and suspension, as the directory has them now, to its mail group.
func (w *Writer) UpdateMailGroup(ctx context.Context, id mailstore.AccountID) error {
	return w.finishPlan(ctx, id)
}

// ReleaseHold ends the hold of an address, if it has one.
func (w *Writer) ReleaseHold(ctx context.Context, address string) error {
	_, h, err := w.cfg.Lookup.HashAddress(address)
	if err == nil {
		c := &commandpb.ReleaseHold{Hash: h[:]}
		_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_ReleaseHold{ReleaseHold: c}})
	}
	return err
}

// CopyAddressRules gives one address of an account the forwarding targets and senders of another,
// or none if from is empty. Both are in the form of lookup.AccountInfo, and need not exist.
func (w *Writer) CopyAddressRules(ctx context.Context, a *lookup.Account, from, to string) error {
	setting := rowseal.AddressSetting(a.ID())
	from, to = strings.ToLower(from), strings.ToLower(to)
	err := w.ChangeSetting(ctx, setting, func(old []byte) ([]byte, error) {
		all, err := a.Keys().OpenAddressRules(setting, old)
		if err != nil {
			return nil, err
		}
		if rules, ok := all[from]; ok {
			all[to] = rules
		} else if _, ok := all[to]; ok {
			delete(all, to)
		} else {
			return nil, errSameRecord
		}
		return a.Keys().SealAddressRules(setting, all)
	})
	if errors.Is(err, errSameRecord) {
		return nil
	}
	return err
}

// ChangePlans applies edit to the cluster's plans, as ChangeRecord does. It changes no account.
func (w *Writer) ChangePlans(ctx context.Context, edit func(lookup.Plans) error) error {
	return ChangeRecord(ctx, w, lookup.RecordPlans, func(plans *lookup.Plans) error {
		if *plans == nil {
			*plans = lookup.Plans{}
		}
		return edit(*plans)
	})
}
