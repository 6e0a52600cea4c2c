package commit

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state/directory"
)

// ErrNoDomain means that the domain of an address was not added.
var ErrNoDomain = errors.New("no such domain")

// firstMailboxes are made with every account; INBOX comes first.
var firstMailboxes = []struct {
	name string
	use  mailstore.SpecialUse
}{
	{lookup.Inbox, 0},
	{"Drafts", mailstore.UseDrafts},
	{"Sent", mailstore.UseSent},
	{"Junk", mailstore.UseJunk},
	{"Trash", mailstore.UseTrash},
	{"Archive", mailstore.UseArchive},
}

// proposeToDirectory proposes to group 0, with the record of the action that ctx belongs
// to.
func (w *Writer) proposeToDirectory(ctx context.Context, c *commandpb.Command) (*commandpb.Result, error) {
	c, recorded, err := audit.Carry(ctx, c)
	if err != nil {
		return nil, err
	}
	res, err := w.propose(ctx, cluster.Directory, NewOp(), c, nil)
	if err != nil {
		return res, err // a refusal has a result too
	}
	recorded()
	return res, nil
}

// AddDomain makes the cluster take mail for a domain. Adding one twice is no
// error.
func (w *Writer) AddDomain(ctx context.Context, name string) error {
	clean, h, err := w.hashDomain(name)
	if err != nil {
		return err
	}
	sealed, err := w.cfg.Ring.SealRoot(keyring.KindDomain, h[:], []byte(clean))
	if err != nil {
		return err
	}
	c := &commandpb.PutDomain{Domain: &commandpb.Name{Hash: h[:], Sealed: sealed}}
	_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_PutDomain{PutDomain: c}})
	return err
}

// SetPostmaster makes an account the default postmaster (see lookup.Reader.Fallback).
func (w *Writer) SetPostmaster(ctx context.Context, a mailstore.AccountID) error {
	return SetRecord(ctx, w, lookup.RecordPostmaster, a)
}

// RemoveDomain removes a domain, its DKIM keys and its settings. Addresses in it keep receiving mail, so
// the caller removes them first.
func (w *Writer) RemoveDomain(ctx context.Context, name string) error {
	clean, h, err := w.hashDomain(name)
	if err != nil {
		return ErrNoDomain
	}
	// The keys go first, so an interruption leaves no keys without a domain.
	if err := w.ChangeDomainKeys(ctx, name, func([]byte) ([]byte, error) { return nil, nil }); err != nil {
		return err
	}
	c := &commandpb.RemoveDomain{Hash: h[:]}
	_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_RemoveDomain{RemoveDomain: c}})
	wasMissing := errors.Is(err, ErrNoSuch)
	if err != nil && !wasMissing {
		return err
	}
	// The settings go last, because a domain without them is here and belongs to the operator.
	err = w.ChangeDomainSettings(ctx, clean, func(s *lookup.DomainSettings) error {
		if s.Owner == 0 { // a customer may have proved it already
			*s = lookup.DomainSettings{}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if wasMissing {
		return ErrNoDomain
	}
	return nil
}

// hashDomain returns the clean form of a domain's name, and its hash in the directory.
func (w *Writer) hashDomain(name string) (string, mailstore.Hash, error) {
	clean, err := address.CleanDomain(name)
	if err != nil {
		return "", mailstore.Hash{}, err
	}
	h, err := w.cfg.Ring.DirectoryHash(keyring.KindDomain, []byte(clean))
	if err != nil {
		return "", mailstore.Hash{}, err
	}
	return clean, h, nil
}

// checkAddress checks that an address is valid, in one of the cluster's domains, and not a group's.
// It returns the form that users see, and the address's hash in the directory.
func (w *Writer) checkAddress(ctx context.Context, addr string) (shown string, h mailstore.Hash, err error) {
	shown, key, err := address.Parse(addr)
	if err != nil {
		return "", h, err
	}
	h, err = w.cfg.Lookup.AddressHash(key)
	if err != nil {
		return "", h, err
	}
	known, err := w.cfg.Lookup.HasDomain(ctx, address.FindDomain(key))
	if err != nil {
		return "", h, err
	}
	if !known {
		return "", h, ErrNoDomain
	}
	group, err := w.cfg.Lookup.FindGroup(key)
	if err != nil {
		return "", h, err
	}
	if group.Address != "" {
		return "", h, mailstore.ErrExists
	}
	return shown, h, nil
}

// buildTraits returns the traits of a new address that is not private.
func (w *Writer) buildTraits(address string, distinct bool) (*commandpb.AddressTraits, error) {
	skeleton, err := w.cfg.Lookup.HashSkeleton(address)
	if err != nil {
		return nil, err
	}
	return &commandpb.AddressTraits{Skeleton: skeleton[:], Distinct: distinct}, nil
}

// AddAccount makes an account with its first mailboxes in the mail group that
// has the fewest accounts. It is a pending change over two groups, recorded in the
// directory by its first step: when it is interrupted after that, the driver
// finishes it. Its errors are mailstore.ErrExists (the address is taken),
// ErrNoDomain, mailstore.ErrNoAddress (not an address), and cluster's.
func (w *Writer) AddAccount(ctx context.Context, add AddAccount) (mailstore.AccountID, error) {
	shown, h, err := w.checkAddress(ctx, add.Address)
	if err != nil {
		return 0, err
	}
	group, err := w.findEmptiestGroup(ctx)
	if err != nil {
		return 0, err
	}
	id := cmp.Or(add.ID, NewAccountID())
	c, k, err := w.buildAddAccount(id, group, shown, h, add)
	if err != nil {
		return 0, err
	}
	if err := audit.About(ctx, id, shown); err != nil {
		return 0, err
	}
	c.Record, err = sealChangedRecord(k, lookup.RecordTerms, 0, lookup.Terms{}, add.Terms)
	if err != nil {
		return 0, err
	}

	cmd := &commandpb.Command{Op: &commandpb.Command_AddAccount{AddAccount: c}}
	if _, err := w.proposeToDirectory(ctx, cmd); err != nil {
		return 0, err
	}
	if err := w.finishPendingChange(ctx, id); err != nil {
		w.Wake()
		return id, fmt.Errorf("the account is created but not ready yet (it will be finished automatically): %w", err)
	}
	return id, nil
}

// buildAddAccount makes the keys of a new account. It returns them, and the command that adds the
// account with its first address and its password.
func (w *Writer) buildAddAccount(
	id mailstore.AccountID, group cluster.GroupID, address string, h mailstore.Hash, add AddAccount,
) (*commandpb.AddAccount, rowseal.Keys, error) {
	keys, err := keyring.NewAccount(uint64(id))
	if err != nil {
		return nil, rowseal.Keys{}, fmt.Errorf("make the account's keys: %w", err)
	}
	wrapped, err := w.cfg.Ring.WrapAccount(keys)
	if err != nil {
		return nil, rowseal.Keys{}, fmt.Errorf("seal the account's keys: %w", err)
	}
	k := rowseal.Keys{Account: keys}

	if add.Invite {
		add.Password = []byte(rand.Text())
	}
	cred, err := w.makeCredential(k, add.Password, add.Verifier)
	if err != nil {
		return nil, rowseal.Keys{}, err
	}
	if add.Invite {
		cred.Scope = lookup.ScopeInvited
	}

	name := k.SealAddress(h, address)
	traits, err := w.buildTraits(address, add.Distinct)
	if err != nil {
		return nil, rowseal.Keys{}, err
	}
	c := &commandpb.AddAccount{
		Id:            uint64(id),
		Group:         uint32(group),
		WrappedKeys:   wrapped,
		Address:       &commandpb.Name{Hash: name.Hash[:], Sealed: name.Sealed},
		Traits:        traits,
		Credential:    cred,
		QuotaBytes:    add.QuotaBytes,
		QuotaMessages: add.QuotaMessages,
		Step:          uint32(add.Terms.FindStep()),
	}
	return c, k, nil
}

// NewAccountID returns a random id for an account that is yet to be added.
func NewAccountID() mailstore.AccountID {
	var b [8]byte
	for {
		fillRandom(b[:])
		if id := mailstore.AccountID(binary.BigEndian.Uint64(b[:])); id != 0 {
			return id
		}
	}
}

// makeCredential makes the record by which a user logs in. It uses the encoded verifier if there is
// one, and otherwise the password.
func (w *Writer) makeCredential(k rowseal.Keys, password []byte, encoded string) (*commandpb.Credential, error) {
	if encoded != "" {
		if _, err := passwd.ParseChecker(encoded); err != nil {
			return nil, err
		}
		return w.sealCredential(k, encoded), nil
	}
	v, err := passwd.NewVerifier(password)
	if err != nil {
		return nil, err
	}
	return w.sealCredential(k, v.Encode()), nil
}

func (w *Writer) sealCredential(k rowseal.Keys, text string) *commandpb.Credential {
	var id [16]byte
	fillRandom(id[:])
	return &commandpb.Credential{
		Id:       id[:],
		Verifier: k.SealVerifier(id, text),
		Created:  uint64(max(w.cfg.Now().UnixMilli(), 0)),
	}
}

// findEmptiestGroup returns the mail group with the fewest accounts.
func (w *Writer) findEmptiestGroup(ctx context.Context) (cluster.GroupID, error) {
	groups := w.cfg.Groups.Mail()
	if len(groups) == 0 {
		return 0, fmt.Errorf("%w: no mail group", cluster.ErrUnavailable)
	}
	counts, err := w.cfg.Lookup.CountByGroup(ctx)
	if err != nil {
		return 0, err
	}
	return slices.MinFunc(groups, func(a, b cluster.GroupID) int { return cmp.Compare(counts[a], counts[b]) }), nil
}

// SetPassword replaces every credential of an account by one password. It returns
// mailstore.ErrLocked if the mail is locked with the former password; use ChangePassword then.
func (w *Writer) SetPassword(ctx context.Context, a mailstore.AccountID, password []byte) error {
	return w.setCredential(ctx, a, password, "")
}

// SetVerifier replaces every credential of an account by a stored password
// record in the text of crypto/passwd, as SetPassword does.
func (w *Writer) SetVerifier(ctx context.Context, a mailstore.AccountID, verifier string) error {
	return w.setCredential(ctx, a, nil, verifier)
}

// UpgradeCredential replaces the imported record of a just-verified password with one
// in our own format. It returns ErrNoSuch if a password change has removed the
// credential.
func (w *Writer) UpgradeCredential(ctx context.Context, a mailstore.AccountID, id [16]byte, password []byte) error {
	acc, err := w.cfg.Lookup.Open(ctx, a)
	if err != nil {
		return err
	}
	v, err := passwd.NewVerifier(password)
	if err != nil {
		return err
	}
	r := w.cfg.Directory.Read()
	rows, err := r.Credentials(a)
	if err = errors.Join(err, r.Close()); err != nil {
		return err
	}
	i := slices.IndexFunc(rows, func(c directory.CredentialRow) bool { return c.ID == id })
	if i < 0 {
		return ErrNoSuch
	}
	c := &commandpb.SetCredential{
		Account:  uint64(a),
		Existing: true,
		Credential: &commandpb.Credential{
			Id:       id[:],
			Scope:    rows[i].Scope,
			Label:    rows[i].Label,
			Created:  rows[i].Created,
			Verifier: acc.Keys().SealVerifier(id, v.Encode()),
		},
	}
	_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_SetCredential{SetCredential: c}})
	return err
}

func (w *Writer) setCredential(ctx context.Context, a mailstore.AccountID, password []byte, verifier string) error {
	acc, l, err := w.readCredentials(ctx, a)
	if err != nil {
		return err
	}
	if l.Lock != nil {
		return mailstore.ErrLocked
	}
	cred, err := w.makeCredential(acc.Keys(), password, verifier)
	if err != nil {
		return err
	}
	return w.putPassword(ctx, l, cred, false)
}

// AddAddress gives an account a further address. It returns mailstore.ErrExists if the address is taken.
func (w *Writer) AddAddress(ctx context.Context, a mailstore.AccountID, address string) error {
	return w.addAddress(ctx, a, address, false)
}

// AddDistinctAddress is AddAddress, but also refuses an address that looks like one of another account.
func (w *Writer) AddDistinctAddress(ctx context.Context, a mailstore.AccountID, address string) error {
	return w.addAddress(ctx, a, address, true)
}

func (w *Writer) addAddress(ctx context.Context, a mailstore.AccountID, address string, distinct bool) error {
	shown, _, err := w.checkAddress(ctx, address)
	if err != nil {
		return err
	}
	if err := audit.About(ctx, a, shown); err != nil {
		return err
	}
	return w.ChangeAccount(ctx, a, func(c *AccountChange) error {
		if !c.hasAddress(strings.ToLower(shown)) {
			c.Add = shown
			c.Distinct = distinct
		}
		return nil
	})
}

// SetQuota changes what an account may use; 0 means no limit. The directory has
// it first; its mail group follows, by the driver if this is interrupted.
func (w *Writer) SetQuota(ctx context.Context, a mailstore.AccountID, bytes, messages uint64) error {
	err := w.ChangeAccount(ctx, a, func(c *AccountChange) error {
		c.QuotaBytes = bytes
		c.QuotaMessages = messages
		return nil
	})
	if err != nil {
		return err
	}
	return w.finishPendingChange(ctx, a) // an earlier call may have changed only the directory
}

// SuspendAccount ends logins and changes; mail is still taken.
// Its queued mail is held, and stays so after ResumeAccount.
func (w *Writer) SuspendAccount(ctx context.Context, a mailstore.AccountID) error {
	err := w.changeStatus(ctx, a, commandpb.AccountStatus_SUSPENDED,
		commandpb.AccountStatus_ACTIVE, commandpb.AccountStatus_SUSPENDED)
	if err != nil {
		return err
	}
	return w.finishPendingChange(ctx, a)
}

// ResumeAccount takes a suspension back.
func (w *Writer) ResumeAccount(ctx context.Context, a mailstore.AccountID) error {
	err := w.changeStatus(ctx, a, commandpb.AccountStatus_ACTIVE,
		commandpb.AccountStatus_ACTIVE, commandpb.AccountStatus_SUSPENDED)
	if err != nil {
		return err
	}
	return w.finishPendingChange(ctx, a)
}

// CloseAccount closes an account permanently. Its mail group drops it, and then its
// keys are destroyed, which makes any remaining data unreadable. If it is interrupted
// after the first step, the driver finishes it.
func (w *Writer) CloseAccount(ctx context.Context, a mailstore.AccountID) error {
	err := w.changeStatus(ctx, a, commandpb.AccountStatus_CLOSING, commandpb.AccountStatus_OPENING,
		commandpb.AccountStatus_ACTIVE, commandpb.AccountStatus_SUSPENDED, commandpb.AccountStatus_CLOSING)
	if err != nil {
		return err
	}
	if err := w.finishPendingChange(ctx, a); err != nil {
		w.Wake()
		return fmt.Errorf("closing has begun and will be finished automatically: %w", err)
	}
	return nil
}

// changeStatus gives an account the status to, if it has one of the statuses in from. Otherwise it
// returns mailstore.ErrConflict, or mailstore.ErrNoAccount if the account is closed.
func (w *Writer) changeStatus(
	ctx context.Context, a mailstore.AccountID, to commandpb.AccountStatus, from ...commandpb.AccountStatus,
) error {
	c := &commandpb.SetAccountStatus{Id: uint64(a), Status: to, From: from}
	cmd := &commandpb.Command{Op: &commandpb.Command_SetAccountStatus{SetAccountStatus: c}}
	_, err := w.proposeToDirectory(ctx, cmd)
	if !errors.Is(err, mailstore.ErrConflict) {
		return err
	}
	row, ok, rerr := w.readAccountRow(a)
	if rerr != nil {
		return errors.Join(err, rerr)
	}
	if ok && row.Status == commandpb.AccountStatus_CLOSED {
		return mailstore.ErrNoAccount
	}
	return err
}
