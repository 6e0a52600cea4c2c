package commit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state/directory"
)

// AccountChange is an account's current state, which the caller of ChangeAccount edits.
type AccountChange struct {
	// Account and Info must not be changed.
	Account *lookup.Account
	Info    lookup.AccountInfo

	Terms lookup.Terms
	// Aliases is not nil. An edit may replace the slices of an Alias, but must not write into them.
	Aliases                   lookup.Aliases
	QuotaBytes, QuotaMessages uint64
	// Suspended is changed in the directory only. UpdateMailGroup must follow.
	Suspended bool
	// Add is a new address, Main the new main address, and Remove one to give up, with its Alias.
	Add, Main, Remove string
	// Distinct refuses an Add that looks like an address of another account.
	Distinct bool
	// Erase begins what CloseAccount does.
	Erase bool
	// Reservation is how long Remove, or with Erase every address, is kept from other accounts.
	Reservation time.Duration

	writer         *Writer
	clusterRecords []*commandpb.ChangeAccount_ClusterRecord
	records        []*commandpb.PutRecord // from EditRecord
}

// hasAddress reports whether the account has the address with a key of lookup.Aliases.
func (c *AccountChange) hasAddress(key string) bool {
	return slices.ContainsFunc(c.Info.Addresses, func(address string) bool { return strings.ToLower(address) == key })
}

// DependOn makes the change take effect only if the named records of the cluster stay as they
// are now. Otherwise ChangeAccount edits the account again. Call it before reading them.
func (c *AccountChange) DependOn(names ...string) (err error) {
	r := c.writer.cfg.Directory.Read()
	defer func() { err = errors.Join(err, r.Close()) }()
	for _, name := range names {
		row, _, err := r.ClusterRecord(name)
		if err != nil {
			return err
		}
		c.clusterRecords = append(c.clusterRecords, &commandpb.ChangeAccount_ClusterRecord{Name: name, Version: row.Version})
	}
	return nil
}

// EditRecord makes an edit of another record of the account a part of a change. Call it at most
// once for each name.
func EditRecord[T any](c *AccountChange, name string, edit func(*T) error) error {
	value, version, err := lookup.ReadAccountRecord[T](c.Account, name)
	if err != nil {
		return err
	}
	plain, changed, err := editRecord(value, edit)
	if err != nil || !changed {
		return err
	}
	sealed := rowseal.SealAccountRecord(c.Account.Keys(), name, plain)
	c.records = append(c.records, &commandpb.PutRecord{Name: name, Version: version, Value: sealed})
	return nil
}

// ChangeAccount applies edit to an account, and again after a conflict, as ChangeRecord does.
// It commits the result in one step, unless nothing has changed. It returns any error of
// edit, mailstore.ErrExists if the new address is taken or reserved, mailstore.ErrNoAccount once
// erasure has begun, ErrNoDomain and mailstore.ErrLimit. If it is interrupted, the driver brings
// the mail group up to date.
func (w *Writer) ChangeAccount(ctx context.Context, id mailstore.AccountID, edit func(*AccountChange) error) error {
	return w.retryOnConflict(ctx, func(ctx context.Context) error {
		before, err := w.readAccount(ctx, id)
		if err != nil {
			return err
		}
		ch := &AccountChange{
			Account:       before.account,
			Info:          before.info,
			Terms:         before.terms,
			Aliases:       lookup.JoinAliasPages(before.pages),
			QuotaBytes:    before.row.QuotaBytes,
			QuotaMessages: before.row.QuotaMessages,
			Suspended:     before.info.Suspended,
			writer:        w,
		}
		if err := edit(ch); err != nil {
			return err
		}
		c, err := w.buildAccountChange(ctx, before, ch)
		if err != nil {
			return err
		}
		if c == nil {
			return nil
		}
		cmd := &commandpb.Command{Op: &commandpb.Command_ChangeAccount{ChangeAccount: c}}
		if err := w.proposeGuarded(ctx, cmd); err != nil {
			return err
		}
		if !ch.concernsMailGroup(before) {
			return nil
		}
		return w.finishAccountChange(ctx, id)
	})
}

// finishAccountChange brings the mail group up to date after a change of the directory.
func (w *Writer) finishAccountChange(ctx context.Context, id mailstore.AccountID) error {
	if err := w.finishPendingChange(ctx, id); err != nil {
		w.Wake()
		return fmt.Errorf("the change has begun and will be finished automatically: %w", err)
	}
	return nil
}

// storedAccount is an account before an edit.
type storedAccount struct {
	row          directory.AccountRow
	account      *lookup.Account
	info         lookup.AccountInfo
	terms        lookup.Terms
	termsVersion uint64
	pages        map[string]lookup.AliasPage
}

// readAccount reads all that an AccountChange starts from.
func (w *Writer) readAccount(ctx context.Context, id mailstore.AccountID) (*storedAccount, error) {
	// The row's version is read first, so a change of anything that is read later is a conflict.
	row, found, err := w.readAccountRow(id)
	if err != nil {
		return nil, err
	}
	if !found || lookup.Status(row.Status) >= lookup.Closing {
		return nil, mailstore.ErrNoAccount
	}
	s := &storedAccount{row: row}
	s.account, err = w.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	s.info, err = w.cfg.Lookup.AccountByID(id)
	if err != nil {
		return nil, err
	}
	if len(s.info.Addresses) == 0 {
		return nil, mailstore.ErrNoAccount
	}
	s.terms, s.termsVersion, err = lookup.ReadAccountRecord[lookup.Terms](s.account, lookup.RecordTerms)
	if err != nil {
		return nil, err
	}
	s.pages, err = s.account.ReadAliasPages()
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (c *AccountChange) changesQuota(before *storedAccount) bool {
	return c.QuotaBytes != before.row.QuotaBytes || c.QuotaMessages != before.row.QuotaMessages
}

// concernsMailGroup reports whether the change erases the account, or alters a value that its mail
// group copies.
func (c *AccountChange) concernsMailGroup(before *storedAccount) bool {
	if c.Erase || c.changesQuota(before) || c.Terms.IsPreserved() != before.row.Preserved {
		return true
	}
	return c.Terms.Copied != before.terms.Copied || c.Terms.FormerUndelete.Keep != before.terms.FormerUndelete.Keep
}

// buildAccountChange returns the command for an edit, or nil if the edit has changed nothing.
func (w *Writer) buildAccountChange(
	ctx context.Context, before *storedAccount, ch *AccountChange,
) (*commandpb.ChangeAccount, error) {
	c := &commandpb.ChangeAccount{
		Id:             uint64(before.account.ID()),
		Version:        &before.row.Version,
		Step:           new(uint32(ch.Terms.FindStep())),
		Preserved:      new(ch.Terms.IsPreserved()),
		QuotaBytes:     &ch.QuotaBytes,
		QuotaMessages:  &ch.QuotaMessages,
		Erase:          ch.Erase,
		Reservation:    millis(ch.Reservation),
		ClusterRecords: ch.clusterRecords,
	}
	if ch.Suspended != before.info.Suspended {
		c.Suspended = &ch.Suspended
	}
	if err := w.sealAddresses(ctx, ch, c); err != nil {
		return nil, err
	}
	terms, err := ch.sealTerms(before)
	if err != nil {
		return nil, err
	}
	c.Records, err = sealChangedAliases(before, ch.Aliases)
	if err != nil {
		return nil, err
	}
	c.Records, err = w.guardAliasPages(before, c.Records, ch.Main, ch.Remove)
	if err != nil {
		return nil, err
	}
	if terms != nil {
		c.Records = append(c.Records, terms)
	}
	c.Records = append(c.Records, ch.records...)
	changesAddresses := ch.Add != "" || ch.Main != "" || ch.Remove != ""
	changesStatus := c.Suspended != nil || ch.Erase
	if len(c.Records) == 0 && !changesAddresses && !changesStatus && !ch.changesQuota(before) {
		return nil, nil
	}
	return c, nil
}

// sealTerms returns the command that replaces the terms, or nil if the change needs none. A change of
// the terms alone does not raise the account's version. So an erasure or another record that was decided
// from them writes them too, and fails if a payment has come between.
func (c *AccountChange) sealTerms(before *storedAccount) (*commandpb.PutRecord, error) {
	keys := before.account.Keys()
	if !c.Erase && len(c.records) == 0 {
		return sealChangedRecord(keys, lookup.RecordTerms, before.termsVersion, before.terms, c.Terms)
	}
	plain, err := encodeRecord(c.Terms)
	if err != nil {
		return nil, err
	}
	sealed := rowseal.SealAccountRecord(keys, lookup.RecordTerms, plain)
	return &commandpb.PutRecord{Name: lookup.RecordTerms, Version: before.termsVersion, Value: sealed}, nil
}

// sealChangedAliases returns the commands that replace those pages of aliases that an edit has changed.
func sealChangedAliases(before *storedAccount, aliases lookup.Aliases) ([]*commandpb.PutRecord, error) {
	pages := map[string]lookup.Aliases{}
	for name := range before.pages {
		pages[name] = nil // it becomes empty unless an alias is left in it
	}
	for key, alias := range aliases {
		if alias.IsEmpty() {
			continue
		}
		name := before.account.NameAliasPage(key)
		if pages[name] == nil {
			pages[name] = lookup.Aliases{}
		}
		pages[name][key] = alias
	}
	var records []*commandpb.PutRecord
	for name, after := range pages {
		old := before.pages[name]
		record, err := sealChangedRecord(before.account.Keys(), name, old.Version, old.Aliases, after)
		if err != nil {
			return nil, err
		}
		if record != nil {
			records = append(records, record)
		}
	}
	return records, nil
}

// guardAliasPages adds to records the unchanged pages that hold the aliases of some addresses.
// A change of a page does not raise the account's version. Without this, an Alias could be set
// for an address between the read and the commit that removes the address or makes it the main one.
func (w *Writer) guardAliasPages(
	before *storedAccount, records []*commandpb.PutRecord, addresses ...string,
) ([]*commandpb.PutRecord, error) {
	for _, address := range addresses {
		if address == "" {
			continue
		}
		key, _, err := w.cfg.Lookup.HashAddress(address)
		if err != nil {
			return nil, err
		}
		name := before.account.NameAliasPage(key)
		if slices.ContainsFunc(records, func(r *commandpb.PutRecord) bool { return r.Name == name }) {
			continue
		}
		page := before.pages[name]
		plain, err := encodeRecord(page.Aliases)
		if err != nil {
			return nil, err
		}
		sealed := rowseal.SealAccountRecord(before.account.Keys(), name, plain)
		records = append(records, &commandpb.PutRecord{Name: name, Version: page.Version, Value: sealed})
	}
	return records, nil
}

// sealAddresses puts the addresses of a change into its command.
func (w *Writer) sealAddresses(ctx context.Context, ch *AccountChange, c *commandpb.ChangeAccount) error {
	if ch.Add != "" {
		shown, h, err := w.checkAddress(ctx, ch.Add)
		if err != nil {
			return err
		}
		c.Add = &commandpb.Name{Hash: h[:], Sealed: ch.Account.Keys().SealAddress(h, shown).Sealed}
		c.Traits, err = w.buildTraits(shown, ch.Distinct)
		if err != nil {
			return err
		}
		c.Traits.Private = ch.Aliases[strings.ToLower(shown)].Private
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
func sealChangedRecord[T any](
	k rowseal.Keys, name string, version uint64, before, after T,
) (*commandpb.PutRecord, error) {
	plain, changed, err := editRecord(before, func(value *T) error {
		*value = after
		return nil
	})
	if err != nil {
		return nil, err
	}
	if !changed {
		return nil, nil
	}
	return &commandpb.PutRecord{Name: name, Version: version, Value: rowseal.SealAccountRecord(k, name, plain)}, nil
}

// EraseAccount is CloseAccount, and keeps the addresses from other accounts for a time. It opens
// none of the account's records, which may be damaged. It returns mailstore.ErrNotPermitted if the
// account is preserved.
func (w *Writer) EraseAccount(ctx context.Context, id mailstore.AccountID, reservation time.Duration) error {
	c := &commandpb.ChangeAccount{Id: uint64(id), Erase: true, Reservation: millis(reservation)}
	_, err := w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_ChangeAccount{ChangeAccount: c}})
	if errors.Is(err, mailstore.ErrNoAccount) { // an earlier call may have begun it
		return w.CloseAccount(ctx, id)
	}
	if err != nil {
		return err
	}
	return w.finishAccountChange(ctx, id)
}

// UpdateMailGroup copies an account's limits, suspension and preservation, as the directory has them now,
// to its mail group.
func (w *Writer) UpdateMailGroup(ctx context.Context, id mailstore.AccountID) error {
	return w.finishPendingChange(ctx, id)
}

// ReleaseReservation ends the reservation of an address, if it has one.
func (w *Writer) ReleaseReservation(ctx context.Context, address string) error {
	_, h, err := w.cfg.Lookup.HashAddress(address)
	if err != nil {
		return err
	}
	c := &commandpb.ReleaseReservation{Hash: h[:]}
	_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_ReleaseReservation{ReleaseReservation: c}})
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
