package provision

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// These limits apply to plans.
const (
	maxPlans = 200
	// MaxAliases is the most aliases that users can be allowed to make.
	MaxAliases  = 900
	maxUndelete = 365 * 24 * time.Hour
	// maxExpiry is the longest time after which messages can expire.
	maxExpiry = 3650 * 24 * time.Hour
)

// parallelAccounts is the number of accounts that get a plan's new values at the same time.
const parallelAccounts = 128

var planName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,39}$`)

// Plans holds the rules for plans and their sale.
type Plans struct {
	Lookup *lookup.Reader
	Commit *commit.Writer

	Settings  *Settings
	Directory *Directory
}

func newNoPlanError(name string) error {
	return mailstore.NewError(mailstore.ErrBadName,
		"there is no plan %.50q; see altmail plan list, or create it with altmail plan set", name)
}

// findPlan returns a plan as this node knows it.
func (s *Plans) findPlan(name string) (lookup.Plan, error) {
	plans, err := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	if err != nil {
		return lookup.Plan{}, err
	}
	p, ok := plans[name]
	if !ok {
		return lookup.Plan{}, newNoPlanError(name)
	}
	return p, nil
}

// ListPlans returns the plans and the number of accounts that have each.
func (s *Plans) ListPlans(ctx context.Context) (lookup.Plans, map[string]int, error) {
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return nil, nil, err
	}
	plans, plansErr := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	counts, err := s.Lookup.CountByPlan(ctx)
	return plans, counts, errors.Join(plansErr, err)
}

// SetPlan creates or changes a plan. A new plan begins with what accounts without a plan get.
// SetPlan then updates the plan's accounts; the sweep completes that if it takes too long or fails.
func (s *Plans) SetPlan(ctx context.Context, name string, edit func(*lookup.Plan)) (notes []string, err error) {
	if !planName.MatchString(name) || name == None {
		return nil, mailstore.NewError(mailstore.ErrBadName,
			"a plan's name has at most 40 letters, digits, dots, hyphens and underscores, and is not %q", None)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	policy := s.Settings.ReadPolicy()
	err = s.Commit.ChangePlans(ctx, func(plans lookup.Plans) error {
		p, ok := plans[name]
		if !ok {
			p = lookup.Plan{Quota: policy.DefaultQuota, Aliases: policy.Aliases, Forwarding: true, Redirects: true}
		}
		edit(&p)
		plans[name] = p
		if len(plans) > maxPlans || p.Aliases > MaxAliases || p.Undelete < 0 || p.Undelete > maxUndelete {
			return mailstore.NewError(mailstore.ErrTooBig,
				"there are at most %d plans, each with at most %d aliases and an undelete time of at most 365d",
				maxPlans, MaxAliases)
		}
		if err := checkDomainLimit(p.Domains); err != nil {
			return err
		}
		if err := checkSale(plans, name); err != nil {
			return err
		}
		return checkExpiry(p.ExpireTrash, p.ExpireJunk)
	})
	if err != nil {
		return nil, err
	}
	err = s.applyPlanToAll(ctx, name)
	if err == nil {
		return nil, nil
	}
	note := "the plan is changed; the cluster updates its remaining accounts in the background"
	if ctx.Err() == nil { // with many accounts, it is no fault that the time is up
		note += fmt.Sprintf(" (%v)", err)
	}
	return []string{note}, nil
}

// MaxDomains is the most domains that users can be allowed to add.
const MaxDomains = 20

// checkDomainLimit checks a plan's number of own domains.
func checkDomainLimit(limit int) error {
	if limit > MaxDomains {
		return mailstore.NewError(mailstore.ErrTooBig, "a plan has at most %d own domains", MaxDomains)
	}
	return nil
}

// applyPlanToAll calls ApplyPlan for the accounts that lack the values of the named plan.
func (s *Plans) applyPlanToAll(ctx context.Context, name string) error {
	plan, err := s.findPlan(name)
	if err != nil {
		return err
	}
	ids, err := s.Lookup.FindProfiles(ctx, func(p lookup.Profile) bool { return p.Plan == name && p.Copied != ListCopied(plan) })
	if err != nil {
		return err
	}
	return s.ApplyPlans(ctx, ids)
}

// ApplyPlans calls ApplyPlan for many accounts at a time, so that their log entries share round trips and
// syncs. No failure of one account stops the others. It returns the first.
func (s *Plans) ApplyPlans(ctx context.Context, ids []mailstore.AccountID) error {
	var accounts errgroup.Group
	accounts.SetLimit(parallelAccounts)
	for _, id := range ids {
		if ctx.Err() != nil {
			return errors.Join(accounts.Wait(), ctx.Err())
		}
		job.ReportProgress(ctx)
		accounts.Go(func() error {
			return boundary.Run(boundary.Job, func() error { return s.applyUnlessErased(ctx, id) })
		})
	}
	return accounts.Wait()
}

// applyUnlessErased is ApplyPlan with a time limit, for an account that may be gone.
func (s *Plans) applyUnlessErased(ctx context.Context, id mailstore.AccountID) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.ApplyPlan(ctx, id); err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
		return fmt.Errorf("account %s: %w", id, err)
	}
	return nil
}

// ApplyPlan copies the changed values of an account's plan, if it has one, to the account.
func (s *Plans) ApplyPlan(ctx context.Context, id mailstore.AccountID) error {
	return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		if c.Terms.Plan == "" {
			return nil
		}
		p, err := s.findPlan(c.Terms.Plan)
		if err != nil {
			return err
		}
		// The mail group comes first, because nothing would repeat this step later.
		if p.Undelete != c.Terms.Copied.Undelete {
			if err := s.Commit.UpdateMailGroup(ctx, id); err != nil {
				return err
			}
		}
		if c.QuotaBytes == c.Terms.Copied.Quota { // otherwise the operator has set the account's own
			c.QuotaBytes = p.Quota
		}
		c.Terms.Copied = ListCopied(p)
		return nil
	})
}

// ListCopied returns those values of a plan that each of its accounts keeps a copy of.
func ListCopied(p lookup.Plan) lookup.Copied {
	return lookup.Copied{Quota: p.Quota, Undelete: p.Undelete}
}

// RemovePlan removes a plan that nothing uses. Removing it twice is no error.
func (s *Plans) RemovePlan(ctx context.Context, name string) error {
	if name == s.Settings.ReadPolicy().DefaultPlan {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"new accounts get the plan %s; first run: altmail config unset accounts.default_plan", name)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.Commit.ChangePlans(ctx, func(plans lookup.Plans) error {
		// The counts are partial if some terms are damaged, but may still show that the plan is in use.
		_, counts, err := s.ListPlans(ctx)
		if _, ok := plans[name]; ok && counts[name] > 0 {
			return mailstore.NewError(mailstore.ErrNotPermitted,
				"the plan %[1]s is in use (accounts: %[2]d); "+
					"see altmail account list --plan %[1]s, and move them with altmail account set", name, counts[name])
		}
		if err != nil {
			return err
		}
		delete(plans, name)
		return s.checkNotOwed(ctx, name)
	})
}

// checkExpiry returns an error unless messages can expire after each of the times.
func checkExpiry(times ...time.Duration) error {
	for _, after := range times {
		if after < 0 || after > maxExpiry {
			return mailstore.NewError(mailstore.ErrTooBig, "messages expire after at most %s", DescribeDuration(maxExpiry))
		}
	}
	return nil
}

// DescribeDuration returns a time for a user, such as "30 days".
func DescribeDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d == day:
		return "1 day"
	case d%day == 0:
		return fmt.Sprintf("%d days", d/day)
	case d == time.Hour:
		return "1 hour"
	case d%time.Hour == 0:
		return fmt.Sprintf("%d hours", d/time.Hour)
	}
	return d.String()
}
