package admin

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

func formatOptionalTime(t time.Time, layout string) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(layout)
}

// addStanding adds an account's terms to its description. Damaged terms must not hide the account.
func (s *Server) addStanding(out *adminpb.Account, a *lookup.Account) error {
	st, standingErr := s.c.Provision.Terms.DescribeStanding(a)
	err := errors.Join(standingErr, s.addPayment(out, a))
	if errors.Is(err, mailstore.ErrDamaged) {
		out.Notes = []string{"! " + err.Error()}
	} else if err != nil {
		return err
	}
	out.Plan = st.Plan
	out.Customer = st.Customer
	out.PaidUntil = formatOptionalTime(st.PaidUntil, time.DateOnly)
	out.Step = st.Step
	out.NextStep = st.NextStep
	out.NextStepAt = formatMoment(st.NextStepAt)
	out.Renews = st.Renews
	addClosure(out, st.ClosedBy)
	out.Obstacle = st.Obstacle
	return nil
}

// describeChanged returns an account with the notes of a change, or the change's error.
func (s *Server) describeChanged(ctx context.Context, address string, notes []string, err error) (*adminpb.Account, error) {
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	resp, err := s.accountResponse(ctx, address)
	if err != nil {
		return nil, err
	}
	resp.Notes = append(resp.Notes, notes...)
	return resp, nil
}

// SetTerms changes an account's plan, paid-until date, customer reference or step.
func (s *Server) SetTerms(ctx context.Context, r *adminpb.SetTermsRequest) (*adminpb.Account, error) {
	notes, err := s.c.Provision.Terms.SetTerms(ctx, r.Address, provision.TermsChange{
		Plan:      r.Plan,
		Customer:  r.Customer,
		PaidUntil: r.PaidUntil,
		Step:      r.Step,
		Renews:    r.Renews,
		OnlyLater: r.OnlyLater,
		ByToken:   !isOperator(ctx),
	})
	return s.describeChanged(ctx, r.Address, notes, err)
}

// ReopenAccount undoes a close.
func (s *Server) ReopenAccount(ctx context.Context, r *adminpb.ReopenAccountRequest) (*adminpb.Account, error) {
	return s.describeChanged(ctx, r.Address, nil, s.c.Provision.Closures.ReopenAccount(ctx, r.Address, isOperator(ctx)))
}

// RenameAccount changes an account's main address.
func (s *Server) RenameAccount(ctx context.Context, r *adminpb.RenameAccountRequest) (*adminpb.Account, error) {
	notes, err := s.c.Provision.Addresses.RenameAccount(ctx, provision.Rename{
		Old:       r.Address,
		New:       r.NewAddress,
		RemoveOld: r.RemoveOld,
		Operator:  isOperator(ctx),
	})
	return s.describeChanged(ctx, r.NewAddress, notes, err)
}

// Broadcast stores a mail in many accounts.
func (s *Server) Broadcast(ctx context.Context, r *adminpb.BroadcastRequest) (*adminpb.BroadcastResponse, error) {
	n, notes, err := s.c.Provision.Broadcasts.SendBroadcast(ctx, provision.Broadcast{
		Subject: r.Subject,
		Text:    r.Text,
		Plan:    r.Plan,
		Domain:  r.Domain,
	})
	return &adminpb.BroadcastResponse{Accounts: uint32(n), Notes: notes}, err
}

func describePlan(name string, p lookup.Plan, accounts int) *adminpb.Plan {
	return &adminpb.Plan{
		Name:            name,
		QuotaBytes:      p.Quota,
		Aliases:         uint32(p.Aliases),
		Domains:         uint32(p.Domains),
		Recipients:      p.Recipients,
		NewRecipients:   p.NewRecipients,
		UndeleteSeconds: uint32(p.Undelete / time.Second),
		Forwarding:      p.Forwarding,
		Redirects:       p.Redirects,
		Accounts:        uint32(accounts),

		ExpireTrashSeconds: uint32(p.ExpireTrash / time.Second),
		ExpireJunkSeconds:  uint32(p.ExpireJunk / time.Second),

		Description:   p.Sale.Description,
		StripePrices:  p.Sale.Prices,
		SubscribeUrl:  p.Sale.SubscribeURL,
		PrepaidUrl:    p.Sale.PrepaidURL,
		PrepaidId:     p.Sale.PrepaidID,
		PrepaidMonths: uint32(p.Sale.PrepaidMonths),
	}
}

func copyIfSet[T any](to, from *T) {
	if from != nil {
		*to = *from
	}
}

// copySeconds is copyIfSet for a number of seconds.
func copySeconds(to *time.Duration, seconds *uint32) {
	if seconds != nil {
		*to = time.Duration(*seconds) * time.Second
	}
}

// SetPlan creates or changes a plan.
func (s *Server) SetPlan(ctx context.Context, r *adminpb.SetPlanRequest) (*adminpb.Plan, error) {
	notes, err := s.c.Provision.Plans.SetPlan(ctx, r.Name, func(p *lookup.Plan) {
		copyIfSet(&p.Quota, r.QuotaBytes)
		copyIfSet(&p.Recipients, r.Recipients)
		copyIfSet(&p.NewRecipients, r.NewRecipients)
		copyIfSet(&p.Forwarding, r.Forwarding)
		copyIfSet(&p.Redirects, r.Redirects)
		if r.Domains != nil {
			p.Domains = int(min(*r.Domains, provision.MaxDomains+1))
		}
		if r.Aliases != nil {
			p.Aliases = int(min(*r.Aliases, provision.MaxAliases+1))
		}
		copySeconds(&p.Undelete, r.UndeleteSeconds)
		copySeconds(&p.ExpireTrash, r.ExpireTrashSeconds)
		copySeconds(&p.ExpireJunk, r.ExpireJunkSeconds)
		editSale(&p.Sale, r)
	})
	if err != nil {
		return nil, err
	}
	plans, counts, err := s.c.Provision.Plans.ListPlans(ctx)
	out := describePlan(r.Name, plans[r.Name], counts[r.Name])
	out.Notes = notes
	return out, err
}

// ListPlans lists the plans by name.
func (s *Server) ListPlans(ctx context.Context, _ *adminpb.ListPlansRequest) (*adminpb.ListPlansResponse, error) {
	plans, counts, err := s.c.Provision.Plans.ListPlans(ctx)
	out := &adminpb.ListPlansResponse{}
	for _, name := range slices.Sorted(maps.Keys(plans)) {
		out.Plans = append(out.Plans, describePlan(name, plans[name], counts[name]))
	}
	return out, err
}

// RemovePlan removes a plan that nothing uses.
func (s *Server) RemovePlan(ctx context.Context, r *adminpb.RemovePlanRequest) (*adminpb.RemovePlanResponse, error) {
	return &adminpb.RemovePlanResponse{}, s.c.Provision.Plans.RemovePlan(ctx, r.Name)
}
