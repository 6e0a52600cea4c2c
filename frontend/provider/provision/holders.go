package provision

// This file reports the accounts that got one of the provider's names before it was reserved.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

var providerNameHeld = condition.Define(condition.Kind{
	Code:     "provider_name_held",
	Severity: condition.Warning,
	Meaning:  "A customer has an address that the settings name, or that others may take for the provider's.",
	Remedy: "Take it away with `altmail address remove` or `altmail account rename`, or approve it with " +
		"`altmail address add ADDRESS ADDRESS`.",
})

var publishedUnapproved = condition.Define(condition.Kind{
	Code:     "published_address_unapproved",
	Severity: condition.Note,
	Meaning:  "An account that you added or imported had an address before the settings named it.",
	Remedy:   "If the account is your own, approve that with `altmail address add ADDRESS ADDRESS`. Otherwise take the address away.",
})

// maxHeldShown bounds the addresses in the status.
const maxHeldShown = 10

// holders keeps the reported addresses of each account, so that cluster status need not read them.
type holders struct {
	mu        sync.Mutex
	agenda    lookup.Agenda
	addresses map[mailstore.AccountID][]holding
}

// holding describes how an account has come by an address.
type holding struct {
	address string
	// byCustomer is set if the user made the alias, or if the account has signed up, comes from an API
	// token or is billed. Other accounts are the operator's own choice.
	byCustomer bool
	// isApproved ignores an approval from before the settings named the address.
	isApproved bool
}

func (s *Addresses) readHolding(names providerNames, id mailstore.AccountID, address string) (holding, error) {
	alias, err := s.Lookup.ReadLocalAlias(id, address)
	if err != nil {
		return holding{}, err
	}
	t, err := lookup.PeekAccountRecord[lookup.Terms](s.Lookup, id, lookup.RecordTerms)
	if err != nil {
		return holding{}, err
	}
	isBilled := t.Customer != "" || !t.PaidUntil.IsZero()
	byToken := t.SignUp == signUpPassword || t.Inviter != ""
	return holding{
		address:    address,
		byCustomer: alias.Private || t.IsPending() || byToken || isBilled,
		isApproved: alias.Approved && (alias.Published || !names.isPublished(address)),
	}, nil
}

// needsApproval reports whether a customer who has an address is reported. Only the operator has ever
// been able to give out the built-in reserved names.
func (n providerNames) needsApproval(address string) bool {
	return n.includesAddress(address) && (n.isPublished(address) || !(Policy{}).isReserved(address))
}

// approveAddress records that the operator has given an account one of the provider's names. It does
// nothing for other addresses, so a name that is reserved later needs a new decision.
func (s *Addresses) approveAddress(ctx context.Context, id mailstore.AccountID, address string) error {
	names, err := s.readProviderNames()
	if err != nil || !names.needsApproval(address) {
		return err
	}
	err = s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		_, key, err := findOwn(c.Info, address)
		if err != nil {
			return err
		}
		alias := c.Aliases[key]
		alias.Approved = true
		alias.Published = names.isPublished(address)
		c.Aliases[key] = alias
		return nil
	})
	if err != nil {
		return fmt.Errorf("%w; the account has the address, now approve it with: altmail address add %[2]s %[2]s", err, address)
	}
	return nil
}

// ListHolderWarnings returns the lines of cluster status about accounts with the provider's names, from
// this node's state. They name no account, because an alias may be private (H30).
func (s *Addresses) ListHolderWarnings(ctx context.Context) (out []condition.Condition) {
	loading, cancel := context.WithTimeout(ctx, 100*time.Millisecond) // SummarizeErasures has waited already
	defer cancel()
	if errors.Is(s.Lookup.UpdateTable(loading), cluster.ErrUnavailable) {
		return nil // the status has accountsLoading; other errors come again below
	}
	ofCustomers, ofStaff, err := s.findHeldNames(ctx)
	if err != nil {
		out = append(out, condition.Unreadable.New("names",
			"could not check who has the provider's names: %v; run: altmail check", err))
	}
	if len(ofCustomers) > 0 {
		out = append(out, describeHeld(providerNameHeld, "customers have reserved addresses that pass for the provider's", ofCustomers))
	}
	if len(ofStaff) > 0 {
		out = append(out, describeHeld(publishedUnapproved, "check that these addresses of the settings belong to your own accounts", ofStaff))
	}
	return out
}

// describeHeld returns the condition for at least one address.
func describeHeld(kind condition.Kind, finding string, held []string) condition.Condition {
	shown := strings.Join(held[:min(len(held), maxHeldShown)], ", ")
	if len(held) > maxHeldShown {
		shown += fmt.Sprintf(" and %d more", len(held)-maxHeldShown)
	}
	return kind.New("",
		"%s: %s; see altmail account show %[3]s. "+
			"Take one away with altmail address remove or altmail account rename, "+
			"or approve it: altmail address add %[3]s %[3]s", finding, shown, held[0])
}

// findHeldNames returns the addresses to report, those of the settings first. If some accounts are
// damaged, it returns those of the others with the error.
func (s *Addresses) findHeldNames(ctx context.Context) (ofCustomers, ofStaff []string, err error) {
	known := &s.holders
	known.mu.Lock()
	defer known.mu.Unlock()
	if known.addresses == nil {
		known.addresses = map[mailstore.AccountID][]holding{}
		known.agenda.Lookup = s.Lookup
	}
	names, err := s.readProviderNames()
	if err != nil {
		return nil, nil, err
	}
	now, _ := s.Settings.ReadClock()
	err = known.agenda.VisitAccounts(ctx, now, fmt.Sprint(names), func(_ context.Context, p lookup.Profile) (time.Time, error) {
		if err := s.markHolder(names, p); err != nil || known.addresses[p.ID] == nil {
			return time.Time{}, err
		}
		return now.Add(pendingRefresh), nil
	})
	var published, others []string
	for id, addresses := range known.addresses {
		if s.Directory.isPostmaster(id) {
			continue
		}
		for _, h := range addresses {
			switch {
			case !h.byCustomer:
				ofStaff = append(ofStaff, h.address)
			case names.isPublished(h.address):
				published = append(published, h.address)
			default:
				others = append(others, h.address)
			}
		}
	}
	slices.Sort(ofStaff)
	slices.Sort(published)
	slices.Sort(others)
	return append(published, others...), ofStaff, err
}

// markHolder replaces the reported addresses of an account.
func (s *Addresses) markHolder(names providerNames, p lookup.Profile) error {
	delete(s.holders.addresses, p.ID)
	if p.IsErased() {
		return nil
	}
	for _, address := range p.BuildInfo().Addresses {
		if !names.needsApproval(address) {
			continue
		}
		h, err := s.readHolding(names, p.ID, address)
		if err != nil {
			return err
		}
		if !h.isApproved && (h.byCustomer || names.isPublished(address)) {
			s.holders.addresses[p.ID] = append(s.holders.addresses[p.ID], h)
		}
	}
	return nil
}
