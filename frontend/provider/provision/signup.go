package provision

// This file holds the sign-up of strangers, whose accounts do nothing until they are paid
// for (H33). A pending account is a closed one that its first payment opens, so every guard of a
// closed account applies to it.

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// pendingTime is how long an account waits for its first payment. A direct debit can take two weeks,
	// so after a checkout it waits for checkoutTime.
	pendingTime  = 24 * time.Hour
	checkoutTime = 21 * 24 * time.Hour

	// These are the limits of pending accounts: for an IPv4 /24 or IPv6 /48, for a /16 or /32, and in all.
	maxPendingOfSite    = 10
	maxPendingOfCarrier = 50
	maxPending          = 1000

	// recordSignUps names the cluster's record that lists the pending accounts. Frozen, as is its JSON.
	recordSignUps = "signups"
)

// These are the errors of a sign-up.
var (
	ErrSignUpOff = errors.New("this provider takes no sign-ups here")
	// ErrNameTaken does not say why the name is refused. The caller must charge it like a wrong password,
	// because it may reveal a customer.
	ErrNameTaken = errors.New("this address is not available; if you have signed up with it, log in to pay")
	// ErrTooManySignUps is returned whether the name is free or not.
	ErrTooManySignUps = errors.New("too many sign-ups wait for their payment; try again tomorrow")
)

// SignUps creates the pending accounts of strangers.
type SignUps struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Log    *slog.Logger

	Settings  *Settings
	Directory *Directory
	Plans     *Plans
	Addresses *Addresses
	Accounts  *Accounts
}

// SignUp is a stranger's request for an account.
type SignUp struct {
	Address  string
	Plan     string
	Password []byte
	Remote   netip.Addr
}

// reservation counts a pending account against its network.
type reservation struct {
	Account mailstore.AccountID `json:"account,string"`
	Site    netip.Prefix        `json:"site"`
	Added   time.Time           `json:"added"`
}

// FindSignUpObstacle says why strangers cannot sign up as this node knows it, or returns "".
func (s *SignUps) FindSignUpObstacle() (string, error) {
	if !s.Settings.ReadPolicy().SignUp {
		return "accounts.signup is false", nil
	}
	offers, err := s.Plans.ListOffers()
	if err != nil {
		return "", err
	}
	isOn, err := s.Settings.IsBillingOn()
	if err != nil {
		return "", err
	}
	if !isOn {
		return "it needs altmail billing enable", nil
	}
	if len(offers) == 0 {
		return "it needs a plan with --subscribe-url or --prepaid-url; see altmail plan set", nil
	}
	domains, err := s.ListSignUpDomains()
	if err != nil {
		return "", err
	}
	if len(domains) == 0 {
		return "it needs a domain without a catch-all in provider.domain or accounts.alias_domains, which is wholly here", nil
	}
	if _, off := s.Settings.FindPage(); off != nil {
		return off.Error(), nil
	}
	return "", nil
}

// ListSignUpDomains returns the domains in which a stranger can get an address, as this node knows them.
func (s *SignUps) ListSignUpDomains() ([]string, error) {
	public, err := s.Addresses.listPublicDomains()
	if err != nil {
		return nil, err
	}
	return s.Addresses.selectOfferedDomains(public, 0)
}

// ListSignUpWarnings returns the lines of cluster status about sign-up, from this node's state.
func (s *SignUps) ListSignUpWarnings() ([]condition.Condition, error) {
	if !s.Settings.ReadPolicy().SignUp {
		return nil, nil
	}
	obstacle, err := s.FindSignUpObstacle()
	if err != nil {
		return nil, err
	}
	if obstacle != "" {
		return []condition.Condition{signUpImpossible.New("",
			"accounts.signup is true, but nobody can sign up: %s; see altmail billing status", obstacle)}, nil
	}
	all, err := lookup.ReadRecord[[]reservation](s.Lookup, recordSignUps)
	if err != nil || len(all) < maxPending {
		return nil, err
	}
	return []condition.Condition{signUpsFull.New("", "nobody can sign up, because %d sign-ups wait for their payment; "+
		"see altmail erasure list, and the lines with msg=sign-up in the log", len(all))}, nil
}

// AddPendingAccount creates an account that can neither log in nor get mail until it is paid for. Without
// a payment it is erased unannounced, and leaves no reservation. Its errors are those of this file, and
// sentences for the stranger.
func (s *SignUps) AddPendingAccount(ctx context.Context, n SignUp) (mailstore.AccountID, error) {
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, addTimeout)
	defer cancel()
	// All that can fail without a charge comes before the question whether the name is free.
	add, err := s.preparePendingAccount(n)
	if err != nil {
		return 0, err
	}
	all, err := lookup.ReadRecord[[]reservation](s.Lookup, recordSignUps)
	if err != nil {
		return 0, err
	}
	if err := s.checkPendingLimits(all, n.Remote); err != nil {
		return 0, err
	}
	_, err = s.Addresses.checkRequest(ctx, addressRequest{by: asStranger, address: add.Address})
	if err != nil {
		return 0, hideRefusal(err)
	}

	now, _ := s.Settings.ReadClock()
	err = commit.ChangeRecord(ctx, s.Commit, recordSignUps, func(all *[]reservation) error {
		if err := s.checkPendingLimits(*all, n.Remote); err != nil {
			return err
		}
		*all = append(*all, reservation{Account: add.ID, Site: admission.FindSite(n.Remote), Added: now})
		return nil
	})
	if err != nil {
		return 0, err
	}
	id, err := s.Commit.AddAccount(ctx, add)
	if err != nil {
		return 0, hideRefusal(err)
	}
	s.Log.Info("sign-up", "remote", n.Remote, "account", id, "plan", n.Plan)
	return id, nil
}

// hideRefusal returns ErrNameTaken for each refusal of an address, and other errors as they are.
func hideRefusal(err error) error {
	if errors.Is(err, mailstore.ErrExists) || errors.Is(err, mailstore.ErrNotPermitted) {
		return ErrNameTaken
	}
	return err
}

// preparePendingAccount checks a sign-up without a look at other accounts, and returns its command.
func (s *SignUps) preparePendingAccount(n SignUp) (commit.AddAccount, error) {
	if err := s.checkSignUp(n); err != nil {
		return commit.AddAccount{}, err
	}
	add, err := s.Accounts.prepareAccount(NewAccount{Address: n.Address, Password: n.Password, Terms: TermsChange{Plan: n.Plan}})
	if err != nil {
		return commit.AddAccount{}, err
	}
	now, err := s.Settings.ReadSituation()
	if err != nil {
		return commit.AddAccount{}, err
	}
	add.ID = commit.NewAccountID()
	add.Distinct = true
	add.Terms.SignUp = "" // no token may compare this password
	add.Terms.Closure.By = lookup.ClosedBySignUp
	add.Terms.AwaitsWelcome = true
	now.renewPending(&add.Terms, false, pendingTime)
	return add, nil
}

func (s *SignUps) checkSignUp(n SignUp) error {
	if err := s.Lookup.CheckLoginsOpen(); err != nil {
		return err
	}
	obstacle, err := s.FindSignUpObstacle()
	if err != nil {
		return err
	}
	if obstacle != "" {
		return ErrSignUpOff
	}
	offers, err := s.Plans.ListOffers()
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(offers, func(o Offer) bool { return o.Plan == n.Plan }) {
		return mailstore.NewError(mailstore.ErrBadName, "choose one of the plans")
	}
	domains, err := s.ListSignUpDomains()
	if err != nil {
		return err
	}
	local, domain, _ := address.Split(n.Address)
	if !slices.Contains(domains, domain) {
		return mailstore.NewError(mailstore.ErrBadName, "choose one of the domains")
	}
	if !plainName.MatchString(local) {
		return errUnusualName
	}
	if err := checkMainAddress(n.Address); err != nil {
		return err
	}
	if err := passwd.Usable(n.Password); err != nil {
		return err
	}
	return passwd.CheckStrength(n.Password, n.Address)
}

// checkPendingLimits returns ErrTooManySignUps if a client's network, or the cluster, has all the
// pending accounts that it may have.
func (s *SignUps) checkPendingLimits(all []reservation, remote netip.Addr) error {
	if len(all) >= maxPending {
		return ErrTooManySignUps
	}
	ofSite, ofCarrier := 0, 0
	for _, r := range all {
		if admission.FindCarrier(r.Site.Addr()) != admission.FindCarrier(remote) {
			continue
		}
		counts, err := s.isStillPending(r) // the sweep may not have seen its payment yet
		if err != nil {
			return err
		}
		if !counts {
			continue
		}
		ofCarrier++
		if r.Site == admission.FindSite(remote) {
			ofSite++
		}
	}
	if ofSite >= maxPendingOfSite || ofCarrier >= maxPendingOfCarrier {
		return ErrTooManySignUps
	}
	return nil
}

// isStillPending reports whether the account of a reservation has never been opened, or may yet be created.
func (s *SignUps) isStillPending(r reservation) (bool, error) {
	info, err := s.Lookup.AccountByID(r.Account)
	if errors.Is(err, mailstore.ErrNoAccount) {
		now, _ := s.Settings.ReadClock()
		return now.Sub(r.Added) < 2*addTimeout, nil
	}
	if err != nil {
		return false, err
	}
	return info.Status == lookup.Reopenable, nil
}

// DropReservations removes the reservations of accounts that are no longer pending, and with them their
// networks.
func (s *SignUps) DropReservations(ctx context.Context) error {
	all, err := lookup.ReadRecord[[]reservation](s.Lookup, recordSignUps)
	if err != nil {
		return err
	}
	ended := map[mailstore.AccountID]bool{}
	accounts := job.NewBatch(ctx, "account", 0)
	for _, r := range all {
		accounts.Do(r.Account, func(context.Context) (err error) {
			p, _ := s.Lookup.RecallProfile(r.Account)
			isPending := p.ClosedBy == lookup.ClosedBySignUp
			if p.ClosedBy == "" { // it may be newer than the account table
				isPending, err = s.isStillPending(r)
			}
			if err == nil && !isPending {
				ended[r.Account] = true
			}
			return err
		})
	}
	return errors.Join(accounts.Err(), s.removeReservations(ctx, ended))
}

func (s *SignUps) removeReservations(ctx context.Context, ended map[mailstore.AccountID]bool) error {
	if len(ended) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return commit.ChangeRecord(ctx, s.Commit, recordSignUps, func(all *[]reservation) error {
		*all = slices.DeleteFunc(*all, func(r reservation) bool { return ended[r.Account] })
		if len(*all) == 0 {
			*all = nil // an empty record takes no space
		}
		return nil
	})
}

// RecordCheckout notes that the user of an account has completed a checkout at a time. A pending account
// then waits longer, or for good if the money has arrived. Other accounts do not change.
func RecordCheckout(t *lookup.Terms, at time.Time, paid bool) {
	if !t.IsPending() {
		return
	}
	c := &t.Closure
	c.CheckedOut = true
	c.PaidSince = c.PaidSince || paid
	c.Promised = FindLatest(c.Promised, at.Add(checkoutTime))
	if c.PaidSince {
		c.Erasure = time.Time{}
	} else if !c.Erasure.IsZero() {
		c.Erasure = c.Promised
	}
}

// renewPending lets a pending account wait for at least a time from now. It takes the place of the
// announcement of another closed account's erasure.
func (now Situation) renewPending(t *lookup.Terms, suspended bool, wait time.Duration) {
	c := &t.Closure
	c.Announced = now.WaitStart
	c.Incarnation = now.Incarnation
	c.Promised = FindLatest(c.Promised, now.WaitStart.Add(wait))
	c.Erasure = now.policy.findErasure(*t, suspended, c.Announced)
}

// ExtendPending gives a pending account more time after a restore, an outage or a suspension, each
// of which may have kept a payment from it. Each wait begins again after such an event (H25).
func (s *SignUps) ExtendPending(ctx context.Context, now Situation, id mailstore.AccountID) error {
	return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		if c.Terms.IsPending() {
			now.renewPending(&c.Terms, c.Info.Suspended, checkoutTime)
		}
		return nil
	})
}
