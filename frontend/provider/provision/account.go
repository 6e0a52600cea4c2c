package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Accounts creates, suspends and locks accounts.
type Accounts struct {
	Lookup *lookup.Reader
	Commit *commit.Writer

	Settings  *Settings
	Directory *Directory
	Terms     *TermsService
	Addresses *Addresses
}

// NewAccount asks for an account.
type NewAccount struct {
	Address  string
	Password []byte
	Verifier string // a stored password record in the text of crypto/passwd, in place of Password
	// Invite, in place of both, leaves the account without a password until its user chooses one.
	Invite bool
	// QuotaBytes, if not nil, replaces the quota of the plan or Policy.DefaultQuota. 0 is no limit.
	QuotaBytes    *uint64
	QuotaMessages uint64
	Terms         TermsChange
	// Token is the id of the API token that asks, if any. No other token gets the invitation.
	Token string
	// Operator overrides the rule for addresses, and allows a cluster's first domain and errors that
	// name other accounts.
	Operator bool
	// Imported keeps the operator from overriding the rule. An objection is ErrObjection.
	Imported bool
}

var errTwoPasswords = mailstore.NewError(mailstore.ErrBadName, "give either a password or a hashed one")

// These are the values of lookup.Terms.SignUp. They are frozen.
const (
	signUpInvitation = "invitation"
	signUpPassword   = "password"
)

func (n *NewAccount) checkPassword() error {
	given := len(n.Password) > 0 || n.Verifier != ""
	switch {
	case given == n.Invite:
		return mailstore.NewError(mailstore.ErrBadName, "a new account needs either a password or an invitation")
	case len(n.Password) > 0 && n.Verifier != "":
		return errTwoPasswords
	case n.Verifier != "" && !n.Operator:
		return mailstore.NewError(mailstore.ErrNotPermitted, "only the operator can give a hashed password")
	case len(n.Password) > 0:
		return passwd.CheckStrength(n.Password, n.Address)
	}
	return nil
}

// AddAccount creates an account. A cluster's first account becomes the default postmaster. If the
// account exists exactly as n describes it, AddAccount changes nothing and sets existed. Any
// difference is mailstore.ErrExists, because a call is a repetition only if every field is the
// same (H26). A token must give a customer reference to repeat a call.
func (s *Accounts) AddAccount(ctx context.Context, n NewAccount) (existed bool, notes []string, err error) {
	if err := checkMainAddress(n.Address); err != nil {
		return false, nil, err
	}
	if err := n.checkPassword(); err != nil {
		return false, nil, err
	}
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return false, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, addTimeout)
	defer cancel()
	add, err := s.prepareAccount(n)
	if err != nil {
		return false, nil, err
	}

	var result addition
	domainNotes, err := s.Addresses.withDomain(ctx, add.Address, n.Operator, func() (err error) {
		result, err = s.addOrRepeat(ctx, n, add)
		return err
	})
	if err != nil {
		return false, nil, err
	}
	if result.existed {
		return true, []string{add.Address + " exists already; nothing was changed"}, nil
	}
	return false, slices.Concat(domainNotes, result.notes, s.Terms.listDateNotes(add.Terms)), nil
}

// prepareAccount returns the command that creates an account, with the policy's defaults filled in.
func (s *Accounts) prepareAccount(n NewAccount) (commit.AddAccount, error) {
	policy := s.Settings.ReadPolicy()
	add := commit.AddAccount{
		Address:       n.Address,
		Password:      n.Password,
		Verifier:      n.Verifier,
		Invite:        n.Invite,
		QuotaBytes:    policy.DefaultQuota,
		QuotaMessages: n.QuotaMessages,
	}
	terms := TermsChange{
		Plan:      cmp.Or(n.Terms.Plan, policy.DefaultPlan),
		Customer:  n.Terms.Customer,
		PaidUntil: n.Terms.PaidUntil,
	}
	if err := s.Terms.editTerms(terms, &add.Terms, &add.QuotaBytes); err != nil {
		return commit.AddAccount{}, err
	}
	isBillingOn, err := s.Settings.IsBillingOn()
	if err != nil {
		return commit.AddAccount{}, err
	}
	add.Terms.Ledger.Known = isBillingOn
	if n.QuotaBytes != nil {
		add.QuotaBytes = *n.QuotaBytes
	}
	switch {
	case n.Invite:
		add.Terms.SignUp = signUpInvitation
		add.Terms.Inviter = n.Token
	case !n.Operator:
		add.Terms.SignUp = signUpPassword
	}
	return add, nil
}

// addition is the result of addOrRepeat.
type addition struct {
	existed bool
	notes   []string
}

// addOrRepeat creates an account in an existing domain, or finds that an earlier call has done so.
// The operator's first account becomes the default postmaster.
func (s *Accounts) addOrRepeat(ctx context.Context, n NewAccount, add commit.AddAccount) (addition, error) {
	hasOthers, err := s.Lookup.HasAccounts()
	if err != nil {
		return addition{}, err
	}
	id, notes, err := s.createAccount(ctx, add, n.findRequester())
	if errors.Is(err, mailstore.ErrExists) {
		same, err := s.isSameAccount(ctx, add, n.Operator)
		if err != nil {
			return addition{}, err
		}
		if !same {
			return addition{}, s.Addresses.refuseTaken(add.Address, 0, n.Operator)
		}
		return addition{existed: true}, nil
	}
	if err != nil {
		return addition{}, err
	}
	if hasOthers || !n.Operator {
		return addition{notes: notes}, nil
	}

	if err := s.Commit.SetPostmaster(ctx, id); err != nil {
		return addition{}, fmt.Errorf("%w; the account is created, now run: altmail domain postmaster %s", err, add.Address)
	}
	if strings.HasPrefix(add.Address, "postmaster@") {
		notes = nil // the reserved name is just right for this account
	}
	first := add.Address + " is the first account, so it receives postmaster and abuse mail for all domains; " +
		"to change that: altmail domain postmaster ADDRESS"
	return addition{notes: append([]string{first}, notes...)}, nil
}

// findRequester returns who asks for the account's address.
func (n *NewAccount) findRequester() requester {
	if n.Operator && n.Imported {
		return asImport
	}
	return chooseRequester(n.Operator)
}

// createAccount creates an account if the requester may have its address.
func (s *Accounts) createAccount(
	ctx context.Context, a commit.AddAccount, by requester,
) (id mailstore.AccountID, notes []string, err error) {
	notes, err = s.Addresses.checkRequest(ctx, addressRequest{
		by:         by,
		address:    a.Address,
		isReceived: by == asImport || a.Verifier != "",
	})
	if err != nil {
		return 0, nil, err
	}
	a.Distinct = by != asOperator
	id, err = s.Commit.AddAccount(ctx, a)
	if err != nil || by != asOperator {
		return id, notes, err
	}
	return id, notes, s.Addresses.approveAddress(ctx, id, a.Address)
}

// isSameAccount reports whether an earlier call has made the account, and completes that call. If
// the account is the same customer's but differs from add, it returns an error that says how.
func (s *Accounts) isSameAccount(ctx context.Context, add commit.AddAccount, operator bool) (bool, error) {
	i, err := s.Lookup.AccountByAddress(add.Address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if i.Status >= lookup.Closing || !isMain(i, add.Address) {
		return false, nil
	}
	if err := audit.About(ctx, i.ID, add.Address); err != nil {
		return false, err
	}
	a, err := s.Lookup.Open(ctx, i.ID)
	if err != nil {
		return false, err
	}
	terms, err := a.ReadTerms()
	if err != nil {
		return false, err
	}
	// A token must learn nothing about another customer, and must not get that one's invitation.
	if terms.Customer != add.Terms.Customer || (terms.Customer == "" && !operator) {
		return false, nil
	}
	difference := findDifference(add, i, terms)
	if difference != "" {
		return false, mailstore.NewError(mailstore.ErrExists,
			"%s exists already with another %s, so nothing was changed; "+
				"to change it, use altmail account set or quota (SetTerms or SetQuota)", add.Address, difference)
	}
	same, err := s.isSameCredential(ctx, a, terms, add, operator)
	if err != nil {
		return false, err
	}
	if !same && terms.Customer == "" {
		return false, nil
	}
	if !same {
		return false, mailstore.NewError(mailstore.ErrExists,
			"%s exists already, but not with this password or invitation, so nothing was changed; "+
				"for a new password, use altmail account reset (ResetAccount)", add.Address)
	}
	if i.Status == lookup.Opening {
		return true, s.Commit.UpdateMailGroup(ctx, i.ID)
	}
	return true, nil
}

// findDifference names a term or limit in which an account differs from add, or returns "".
func findDifference(add commit.AddAccount, i lookup.AccountInfo, t lookup.Terms) string {
	switch {
	case !t.PaidUntil.Equal(add.Terms.PaidUntil):
		return "paid-until date"
	case t.Plan != add.Terms.Plan:
		return "plan"
	case i.QuotaBytes != add.QuotaBytes || i.QuotaMessages != add.QuotaMessages:
		return "quota"
	}
	return ""
}

// isSameCredential reports whether an account has the password or the invitation of add.
func (s *Accounts) isSameCredential(
	ctx context.Context, a *lookup.Account, t lookup.Terms, add commit.AddAccount, operator bool,
) (bool, error) {
	login, err := s.Lookup.Credentials(a)
	if err != nil {
		return false, err
	}
	switch {
	case add.Invite:
		return login.Invited || (t.SignUp == signUpInvitation && t.Customer != ""), nil
	case add.Verifier != "":
		return slices.ContainsFunc(login.Checkers, func(c passwd.Checker) bool {
			return c.Encode() == add.Verifier
		}), nil
	case operator:
		return !login.Revoked && login.Check(add.Password), nil
	}
	return s.comparePasswordOnce(ctx, a.ID(), login, add.Password)
}

// comparePasswordOnce reports to a token whether an account has a password. A token must not guess
// passwords. It may compare only one that a token gave, and never again after a mismatch. The right
// is taken before the comparison, so parallel calls gain nothing.
func (s *Accounts) comparePasswordOnce(
	ctx context.Context, id mailstore.AccountID, login *lookup.Login, password []byte,
) (bool, error) {
	allowed := false
	err := s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		allowed = c.Terms.SignUp == signUpPassword
		if allowed {
			c.Terms.SignUp = ""
		}
		return nil
	})
	if err != nil {
		return false, err
	}
	if !allowed || login.Revoked || !login.Check(password) {
		return false, nil
	}
	return true, s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		c.Terms.SignUp = signUpPassword
		return nil
	})
}

// SetPassword replaces an account's password, with a verifier if one is given. A locked
// account needs its former password or recovery code. Connected clients must log in again.
func (s *Accounts) SetPassword(ctx context.Context, address string, former, password []byte, verifier string) error {
	timeout := callTimeout
	if len(former) > 0 { // opening and renewing a lock takes three slow key derivations
		timeout = lockTimeout
	}
	return s.Directory.changeAndDisconnect(ctx, address, timeout, func(ctx context.Context, a mailstore.AccountID) error {
		if verifier != "" {
			if len(password) > 0 || len(former) > 0 {
				return errTwoPasswords
			}
			return s.Commit.SetVerifier(ctx, a, verifier)
		}
		if err := passwd.CheckStrength(password, address); err != nil {
			return err
		}
		if len(former) > 0 {
			return s.Commit.ChangePassword(ctx, a, former, password)
		}
		return s.Commit.SetPassword(ctx, a, password)
	})
}

// SuspendAccount stops logins and changes, and ends connections; mail still arrives. A suspended
// account takes no step of non-payment, and is erased only if the operator closes it afterwards.
func (s *Accounts) SuspendAccount(ctx context.Context, address string, operator bool) error {
	return s.Directory.changeAndDisconnect(ctx, address, callTimeout, func(ctx context.Context, id mailstore.AccountID) error {
		err := s.changeSuspension(ctx, id, func(c *commit.AccountChange) error {
			// A token cannot make the operator's suspension its own.
			wasByOperator := c.Suspended && !c.Terms.SuspendedByToken
			c.Terms.SuspendedByToken = !operator && !wasByOperator
			c.Terms.Closure.AfterSuspension = false
			c.Suspended = true
			return nil
		})
		if errors.Is(err, mailstore.ErrDamaged) { // its terms cannot be changed
			return s.Commit.SuspendAccount(ctx, id)
		}
		return err
	})
}

// ResumeAccount ends a suspension. The account's step of non-payment is announced again, because
// its user could not read the last mail. Only the operator can end the operator's own suspension.
func (s *Accounts) ResumeAccount(ctx context.Context, address string, operator bool) error {
	return s.Directory.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		err := s.changeSuspension(ctx, id, func(c *commit.AccountChange) error {
			if !c.Suspended {
				return nil
			}
			if !operator && !c.Terms.SuspendedByToken {
				return mailstore.NewError(mailstore.ErrNotPermitted,
					"the operator has suspended %s, so no token can resume it", address)
			}
			restartStep(&c.Terms)
			c.Suspended = false
			c.Terms.SuspendedByToken = false
			return nil
		})
		if operator && errors.Is(err, mailstore.ErrDamaged) {
			return s.Commit.ResumeAccount(ctx, id)
		}
		return err
	})
}

// changeSuspension commits a suspension or its end in one step with the terms that say whose it is,
// so that a token's call cannot undo an overlapping one of the operator (H31).
func (s *Accounts) changeSuspension(
	ctx context.Context, id mailstore.AccountID, edit func(*commit.AccountChange) error,
) error {
	if err := s.Commit.ChangeAccount(ctx, id, edit); err != nil {
		return err
	}
	return s.Commit.UpdateMailGroup(ctx, id)
}

// OpenForImport is Open for a call that stores existing mail in the account. It first voids the
// invitation of a token, which must not open that mail. A weak credential leaves no right
// behind (H31).
func (s *Accounts) OpenForImport(ctx context.Context, address string) (*lookup.Account, error) {
	a, err := s.Directory.Open(ctx, address)
	if err != nil {
		return nil, err
	}
	return a, s.changeTermsIfReadable(ctx, a.ID(), func(c *commit.AccountChange) { c.Terms.Inviter = "" })
}

// changeTermsIfReadable edits an account's terms, unless its records are damaged. Such an account
// takes no automatic step.
func (s *Accounts) changeTermsIfReadable(
	ctx context.Context, id mailstore.AccountID, edit func(*commit.AccountChange),
) error {
	err := s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		edit(c)
		return nil
	})
	if errors.Is(err, mailstore.ErrDamaged) {
		return nil
	}
	return err
}

// LockAccount locks an account's mail with its password, and returns the recovery code
// and the number of messages. It closes existing connections, which lack the key.
func (s *Accounts) LockAccount(ctx context.Context, address string, password []byte) (code string, messages int, err error) {
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	i, err := s.Directory.Find(ctx, address)
	if err != nil {
		return "", 0, err
	}
	if i.Preserved && !i.Locked {
		return "", 0, mailstore.NewError(mailstore.ErrNotPermitted,
			"%[1]s is preserved, and a lock would put its mail out of reach; see altmail account preserve %[1]s", address)
	}
	code, messages, err = s.Commit.LockAccount(ctx, i.ID, password)
	if err != nil {
		return code, messages, err
	}
	s.Directory.disconnect(ctx, i.ID)
	return code, messages, nil
}

// UnlockAccount removes the lock from an account's mail, given its password or recovery
// code, and returns the number of messages.
func (s *Accounts) UnlockAccount(ctx context.Context, address string, secret []byte) (messages int, err error) {
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	i, err := s.Directory.Find(ctx, address)
	if err != nil {
		return 0, err
	}
	return s.Commit.UnlockAccount(ctx, i.ID, secret)
}

// SetPostmaster makes an account the default postmaster, unless it is closed or restricted.
func (s *Accounts) SetPostmaster(ctx context.Context, id mailstore.AccountID) error {
	i, err := s.Lookup.AccountByID(id)
	if err != nil {
		return err
	}
	if i.Step > lookup.StepReminder {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"the account is %v, and so cannot be the postmaster; see altmail account show", i.Step)
	}
	return s.Commit.SetPostmaster(ctx, id)
}
