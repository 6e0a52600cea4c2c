package smtp

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// DirectoryHooks holds the optional functions of a Directory.
type DirectoryHooks struct {
	// OnOverQuota is called whenever a recipient is deferred for its quota. It must not block.
	OnOverQuota func(mailstore.AccountID)
}

// NewDirectory returns a Directory backed by the read API. host is this node's name, as in Config.
func NewDirectory(store *lookup.Reader, host string, hooks DirectoryHooks) Directory {
	return &storeDirectory{store: quotaReader{store}, host: host, onOverQuota: hooks.OnOverQuota}
}

// reader is the part of the read API that this package uses.
type reader interface {
	Route(ctx context.Context, local, domain string) (lookup.Target, error)
	MaySendAs(ctx context.Context, a mailstore.AccountID, address string) (bool, error)
	Refresh(ctx context.Context, group cluster.GroupID) error
	// Quota catches up first if current is set.
	Quota(ctx context.Context, a mailstore.AccountID, current bool) (lookup.Quota, error)
	CheckLoginsOpen() error
	HasAccounts() (bool, error)
	HasDomain(ctx context.Context, domain string) (bool, error)
	ReadErasurePause() (string, error)
	Fallback(local, domain string) (lookup.Target, error)
	Postmaster() (lookup.Target, error)
	IsDomainDisputed(domain string) (bool, error)
	ListMembers(lookup.GroupAddress) ([]lookup.Target, error)
}

type quotaReader struct{ *lookup.Reader }

func (d quotaReader) Quota(ctx context.Context, id mailstore.AccountID, current bool) (lookup.Quota, error) {
	a, err := d.Open(ctx, id)
	if err != nil {
		return lookup.Quota{}, err
	}
	if current {
		if err := a.Sync(ctx); err != nil {
			return lookup.Quota{}, err
		}
	}
	q, err := a.Quota()
	if errors.Is(err, mailstore.ErrNoAccount) {
		err = d.missingAccountError(ctx, id)
	}
	return q, err
}

// missingAccountError returns the error for an account that its mail group lacks. After a recover,
// the group may briefly lack an account that is still in the directory.
func (d quotaReader) missingAccountError(ctx context.Context, id mailstore.AccountID) error {
	if err := d.SyncDirectory(ctx); err != nil {
		return err
	}
	i, err := d.AccountByID(id)
	if err != nil {
		return err
	}
	if i.Status == lookup.Active || i.Status == lookup.Suspended {
		return fmt.Errorf("account is not in its mail group: %w", cluster.ErrUnavailable)
	}
	return mailstore.ErrNoAccount
}

type storeDirectory struct {
	store reader
	host  string
	space spaceCache

	onOverQuota func(mailstore.AccountID)
}

// An account with ampleBytes and ampleMessages of free quota is not checked again for
// ampleFor. A node cannot receive that much in that time.
const (
	ampleBytes    = 1 << 30
	ampleMessages = 1 << 20
	ampleFor      = time.Second
	maxSpaceCache = 1 << 15 // accounts remembered, some 32 bytes each
)

// spaceCache remembers accounts that are far from their quota. Looking costs a read
// of the state, about 4 % of a delivery on three nodes.
type spaceCache struct {
	mu    sync.Mutex
	until map[mailstore.AccountID]time.Time
}

func (r *spaceCache) has(id mailstore.AccountID, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return now.Before(r.until[id])
}

func (r *spaceCache) recordSpace(id mailstore.AccountID, until time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.until == nil {
		r.until = make(map[mailstore.AccountID]time.Time)
	}
	if len(r.until) >= maxSpaceCache {
		clear(r.until)
	}
	r.until[id] = until
}

// findAddress tries the address as it is, then without what follows the first "+" of
// the local part.
func (d *storeDirectory) findAddress(ctx context.Context, local, domain string) (lookup.Target, error) {
	t, err := d.store.Route(ctx, local, domain)
	user, _, tagged := strings.Cut(local, "+")
	if tagged && user != "" && errors.Is(err, mailstore.ErrNoAddress) && !errors.Is(err, lookup.ErrSwitchedOff) {
		t, err = d.store.Route(ctx, user, domain)
	}
	return t, err
}

// resolvePostmaster resolves <postmaster>, which every server must accept (RFC 5321 section
// 4.5.1). Hosts seldom have addresses, so it uses the nearest parent domain that has a
// postmaster, or else the default postmaster.
func (d *storeDirectory) resolvePostmaster(ctx context.Context) (lookup.Target, error) {
	domain := d.host
	for {
		t, err := d.findAddress(ctx, "postmaster", domain)
		if !errors.Is(err, mailstore.ErrNoAddress) || lookup.IsGroup(err) {
			return t, err
		}
		_, parent, ok := strings.Cut(domain, ".")
		if !ok {
			return d.store.Postmaster()
		}
		domain = parent
	}
}

// Route finds the account and checks its quota.
func (d *storeDirectory) Route(ctx context.Context, local, domain string, size int64) (Recipient, error) {
	t, err := d.findAddress(ctx, local, domain)
	if err := d.checkOwner(domain); err != nil {
		return Recipient{}, err
	}
	isHostPostmaster := strings.EqualFold(local, "postmaster") && strings.EqualFold(domain, d.host)
	if isHostPostmaster && errors.Is(err, mailstore.ErrNoAddress) {
		t, err = d.resolvePostmaster(ctx)
	}
	if errors.Is(err, lookup.ErrPaymentWaits) {
		return Recipient{}, errDeferred
	}
	if errors.Is(err, mailstore.ErrNoAddress) && !lookup.IsGroup(err) {
		if err := d.checkDirectoryComplete(); err != nil {
			return Recipient{}, err
		}
		wasClosed := errors.Is(err, lookup.ErrClosed)
		t, err = d.store.Fallback(local, domain)
		if errors.Is(err, lookup.ErrClosed) || (wasClosed && errors.Is(err, mailstore.ErrNoAddress) && !lookup.IsGroup(err)) {
			return Recipient{}, d.refuseClosed()
		}
	}
	if found, isGroup := errors.AsType[*lookup.GroupError](err); isGroup {
		return d.routeGroup(ctx, found.Group, size)
	}
	if errors.Is(err, mailstore.ErrNoAddress) && d.isForeign(ctx, domain) {
		return Recipient{}, ErrNotLocal
	}
	if err != nil {
		return Recipient{}, err
	}
	return d.admitTarget(ctx, t, size)
}

// admitTarget checks that an account takes a message of a size.
func (d *storeDirectory) admitTarget(ctx context.Context, t lookup.Target, size int64) (Recipient, error) {
	switch t.Status {
	case lookup.Opening:
		return Recipient{}, fmt.Errorf("account is being opened: %w", cluster.ErrUnavailable)
	case lookup.Closing, lookup.Closed:
		return Recipient{}, mailstore.ErrNoAddress
	}
	if t.Step >= lookup.StepDeferred {
		return Recipient{}, errDeferred
	}
	if err := d.checkQuota(ctx, t.Account, size); err != nil {
		return Recipient{}, err
	}
	return Recipient{Account: t.Account, Group: t.Group, Address: t.Address}, nil
}

// checkOwner defers the mail for a customer's domain that may have changed hands.
func (d *storeDirectory) checkOwner(domain string) error {
	isDisputed, err := d.store.IsDomainDisputed(domain)
	if err != nil {
		return err
	}
	if isDisputed {
		return errDeferred
	}
	return nil
}

// isForeign reports whether a domain is certainly not served here.
func (d *storeDirectory) isForeign(ctx context.Context, domain string) bool {
	served, err := d.store.HasDomain(ctx, domain)
	return err == nil && !served
}

// checkDirectoryComplete returns a temporary error if the directory may lack addresses, so that
// their mail must not bounce.
func (d *storeDirectory) checkDirectoryComplete() error {
	// A restore or recover may have lost an address, and it may be recreated before logins are
	// opened. They stay closed until the operator opens them (H9).
	if err := d.store.CheckLoginsOpen(); err != nil {
		return err
	}
	// An empty cluster that gets mail was probably created on a host that should have joined one.
	hasAccounts, err := d.store.HasAccounts()
	if err != nil {
		return err
	}
	if !hasAccounts {
		return errNotSetUp
	}
	return nil
}

// refuseClosed returns the error for mail to a closed account. While erasure is paused, the close
// may be a mistake, so the sender is asked to keep the mail. No automatic step may destroy mail
// during a pause (H25).
func (d *storeDirectory) refuseClosed() error {
	pause, err := d.store.ReadErasurePause()
	if err != nil {
		return err
	}
	if pause != "" {
		return errDeferred
	}
	return lookup.ErrClosed
}

// checkQuota checks the quota. No later step refuses a delivery for quota (H14).
func (d *storeDirectory) checkQuota(ctx context.Context, id mailstore.AccountID, size int64) error {
	octets := uint64(max(size, 0))
	now := time.Now()
	if octets <= ampleBytes && d.space.has(id, now) {
		return nil
	}
	tooBig := func(q lookup.Quota) bool { return q.LimitBytes > 0 && octets > q.LimitBytes }
	q, err := d.store.Quota(ctx, id, false)
	if err != nil {
		return err
	}
	if tooBig(q) {
		// This refusal is permanent, so it needs the current quota: negative answers need a read
		// index (H8).
		q, err = d.store.Quota(ctx, id, true)
		if err != nil {
			return err
		}
	}
	switch {
	case tooBig(q):
		return mailstore.ErrTooBig
	case isOverQuota(q, octets):
		if d.onOverQuota != nil {
			d.onOverQuota(id)
		}
		return mailstore.ErrOverQuota
	case hasAmpleSpace(q):
		d.space.recordSpace(id, now.Add(ampleFor))
	}
	return nil
}

// isOverQuota reports whether an account has no room for one more message of a size.
func isOverQuota(q lookup.Quota, octets uint64) bool {
	if q.LimitMessages > 0 && q.UsedMessages >= q.LimitMessages {
		return true
	}
	if q.LimitBytes == 0 {
		return false
	}
	return q.UsedBytes >= q.LimitBytes || octets > q.LimitBytes-q.UsedBytes
}

// hasAmpleSpace reports whether an account that is within its quota is also far from it.
func hasAmpleSpace(q lookup.Quota) bool {
	hasBytes := q.LimitBytes == 0 || q.LimitBytes-q.UsedBytes >= ampleBytes
	hasMessages := q.LimitMessages == 0 || q.LimitMessages-q.UsedMessages >= ampleMessages
	return hasBytes && hasMessages
}

// Owns is lookup.Reader.MaySendAs.
func (d *storeDirectory) Owns(ctx context.Context, account mailstore.AccountID, address string) (bool, error) {
	return d.store.MaySendAs(ctx, account, address)
}

func (d *storeDirectory) Refresh(ctx context.Context) error {
	return d.store.Refresh(ctx, cluster.Directory)
}

// refreshDirectory starts a refresh in the background, unless one is running. On a quiet node it
// is then done by the time of RCPT.
func (s *Server) refreshDirectory() {
	if s.refreshing.Swap(true) {
		return
	}
	s.wg.Go(func() {
		defer s.refreshing.Store(false)
		if err := s.config().Directory.Refresh(s.ctx); err != nil {
			s.config().Log.Debug("smtp: could not refresh the directory", "err", err) // RCPT tries again
		}
	})
}

// IsUnknownAddress reports whether an error says that an address does not exist.
func IsUnknownAddress(err error) bool {
	return errors.Is(err, mailstore.ErrNoAddress) || errors.Is(err, mailstore.ErrBadName)
}
