package provision

// This file says what is for sale, and where an account's user pays.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// These constants bound a plan's lookup.Sale.
const (
	maxPrices        = 10
	maxDescription   = 200 // bytes
	maxPrepaidMonths = 120
)

// referenceParameter is how a Payment Link passes the account to Stripe's checkout session.
const referenceParameter = "client_reference_id"

var linkPattern = regexp.MustCompile(`^https://[!$-~]{1,292}$`)

// checkSale returns mailstore.ErrBadName unless the named plan can be sold as it says.
func checkSale(plans lookup.Plans, name string) error {
	sale := plans[name].Sale
	isNoID := func(id string) bool { return !stripe.IsID(id) }
	problem := ""
	switch {
	case len(sale.Description) > maxDescription || !isOneLine(sale.Description):
		problem = fmt.Sprintf("a description is one line of at most %d bytes", maxDescription)
	case len(sale.Prices) > maxPrices || slices.ContainsFunc(sale.Prices, isNoID):
		problem = fmt.Sprintf("a plan has at most %d prices, each an id such as price_1Abc", maxPrices)
	case !isPaymentLink(sale.SubscribeURL) || !isPaymentLink(sale.PrepaidURL):
		problem = "a Payment Link is an https URL of at most 300 bytes, without # and " + referenceParameter
	case sale.SubscribeURL != "" && len(sale.Prices) == 0:
		problem = "a link for subscriptions needs the id of its price; add --stripe-price"
	case sale.PrepaidID != "" && (isNoID(sale.PrepaidID) || !strings.HasPrefix(sale.PrepaidID, "plink_")):
		problem = "the id of a Payment Link begins with plink_, and is not a part of its URL"
	case sale.PrepaidURL != "" && sale.PrepaidID == "", sale.PrepaidID != "" && sale.PrepaidMonths == 0:
		problem = "a link for a prepaid period needs --prepaid-id and --prepaid-months"
	case sale.PrepaidMonths < 0 || sale.PrepaidMonths > maxPrepaidMonths:
		problem = fmt.Sprintf("a prepaid period has at most %d months", maxPrepaidMonths)
	default:
		problem = findSharedID(plans, name)
	}
	if problem != "" {
		return mailstore.NewError(mailstore.ErrBadName, "%s", problem)
	}
	return nil
}

// isPaymentLink reports whether a text is empty, or a URL to which a reference can be added.
func isPaymentLink(link string) bool {
	if link == "" {
		return true
	}
	u, err := url.Parse(link)
	if err != nil || !linkPattern.MatchString(link) {
		return false
	}
	return u.Hostname() != "" && u.User == nil && !u.Query().Has(referenceParameter)
}

// findSharedID describes an id of the named plan that another plan has too, or returns "".
func findSharedID(plans lookup.Plans, name string) string {
	listIDs := func(sale lookup.Sale) []string { return slices.Concat(sale.Prices, []string{sale.PrepaidID}) }
	for _, id := range listIDs(plans[name].Sale) {
		for other, plan := range plans {
			if other != name && id != "" && slices.Contains(listIDs(plan.Sale), id) {
				return fmt.Sprintf("the plan %s has %s already, and a payment must name one plan", other, id)
			}
		}
	}
	return ""
}

// Offer is a plan that is for sale.
type Offer struct {
	Plan    string
	Quota   uint64 // bytes; 0 is no limit
	Domains int    // that the user may add
	// Sale has at least one of its two links.
	lookup.Sale
	// Upgrade means that the plan is larger than that of the account's paid time, and so begins at once.
	Upgrade bool
	// TooSmall means that the account has more mail than the plan allows.
	TooSmall bool
}

// ListOffers returns the plans for sale as this node knows them, the smallest first. There are none
// while billing is off, because their payments would reach no account.
func (s *Plans) ListOffers() ([]Offer, error) {
	isOn, err := s.Settings.IsBillingOn()
	if err != nil || !isOn {
		return nil, err
	}
	plans, err := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	if err != nil {
		return nil, err
	}
	var offers []Offer
	for _, name := range slices.Sorted(maps.Keys(plans)) {
		plan := plans[name]
		if plan.Sale.SubscribeURL != "" || plan.Sale.PrepaidURL != "" {
			offers = append(offers, Offer{Plan: name, Quota: plan.Quota, Domains: plan.Domains, Sale: plan.Sale})
		}
	}
	slices.SortStableFunc(offers, func(a, b Offer) int { return plans.ComparePlans(a.Plan, b.Plan) })
	return offers, nil
}

// Checkout says where an account's user can pay. It is zero if the provider has set no link.
type Checkout struct {
	// Offers have links that name the account. Its own plan comes first.
	Offers []Offer
	// ManageURL is where the user changes or cancels a subscription, and PayURL where to pay
	// without an offer. At most one of them is set.
	ManageURL, PayURL string
	// HasPaidTime means that today is paid for, and Subscribed that a subscription is to pay for the time after it.
	HasPaidTime, Subscribed bool
	// CanUpgrade means that the user can buy a larger plan, by an offer or at ManageURL.
	CanUpgrade bool
}

// DescribeCheckout returns where to pay for an account with some terms, from this node's state. It offers
// nothing that would be paid twice, nor to an account that has no last paid day.
func (s *Plans) DescribeCheckout(a *lookup.Account, t lookup.Terms) (Checkout, error) {
	offers, err := s.ListOffers()
	if err != nil {
		return Checkout{}, err
	}
	today := lookup.FindDay(s.Settings.FindWaitStart())
	out := Checkout{HasPaidTime: lookup.FindDay(t.PaidUntil) >= today, Subscribed: t.Renews && !t.IsPending()}
	provider := s.Settings.ReadPolicy().Provider
	if t.Renews || (len(offers) > 0 && t.Customer != "") {
		out.ManageURL = provider.PaymentURL
	} else if len(offers) == 0 {
		out.PayURL = provider.PaymentURL
	}
	isFree := t.PaidUntil.IsZero() && !t.IsPending() && t.Unpaid.Step == lookup.StepNone
	if isFree {
		return Checkout{ManageURL: out.ManageURL}, nil
	}
	if len(offers) == 0 {
		return out, nil
	}
	reference, err := s.Lookup.DerivePaymentReference(a.ID(), a.Address())
	if err != nil {
		return Checkout{}, err
	}
	plans, err := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	if err != nil {
		return Checkout{}, err
	}
	owed := ledger.Statement{Entitlement: findEntitlement(t)}
	if t.Ledger.ChangesPlan {
		_, owed, err = s.ReadLedger(a.ID())
		if err != nil && !errors.Is(err, mailstore.ErrDamaged) { // the user must still be able to pay
			return Checkout{}, err
		}
	}
	for _, o := range offers {
		isLarger := plans.ComparePlans(o.Plan, t.Plan) > 0
		out.CanUpgrade = out.CanUpgrade || (isLarger && (!t.Renews || out.ManageURL != ""))
		o.Upgrade = isLarger && out.HasPaidTime
		o.removeSecondPayments(t, owed.FindEndOfPlan(o.Plan, plans)-today)
		if o.SubscribeURL == "" && o.PrepaidURL == "" {
			continue
		}
		o.SubscribeURL = addReference(o.SubscribeURL, reference)
		o.PrepaidURL = addReference(o.PrepaidURL, reference)
		if o.Plan == t.Plan {
			out.Offers = slices.Insert(out.Offers, 0, o)
		} else {
			out.Offers = append(out.Offers, o)
		}
	}
	return out, nil
}

// removeSecondPayments removes the links with which an account's user would pay twice. daysLeft is how
// long the offer's plan or a larger one is paid for.
func (o *Offer) removeSecondPayments(t lookup.Terms, daysLeft lookup.Day) {
	isSubscriber := t.Renews && !t.IsPending()
	if isSubscriber || daysLeft > ledger.SwitchDays {
		o.SubscribeURL = ""
	}
	// The portal logs in by a mail, which may be for this account. Once that is deferred, its user needs
	// another way to pay.
	if isSubscriber && t.Unpaid.Step < lookup.StepDeferred {
		o.PrepaidURL = ""
	}
}

func addReference(link, reference string) string {
	if link == "" {
		return ""
	}
	if strings.Contains(link, "?") {
		return link + "&" + referenceParameter + "=" + reference
	}
	return link + "?" + referenceParameter + "=" + reference
}

// ExplainPayment returns the paragraphs of a notice that say where to pay for an account.
func (s *Plans) ExplainPayment(a *lookup.Account, t lookup.Terms) (string, error) {
	checkout, err := s.DescribeCheckout(a, t)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	switch {
	case t.Renews && checkout.ManageURL != "":
		fmt.Fprintf(&b, "\nCheck your subscription and its payment method here:\n%s\n", checkout.ManageURL)
		b.WriteString("\nDo not order a second subscription, because both would be charged. " +
			"If you cannot log in there, " + s.Settings.ReferToSupport() + "\n")
	case checkout.PayURL != "":
		fmt.Fprintf(&b, "\nPay here:\n%s\n", checkout.PayURL)
	case !t.Renews && len(checkout.Offers) > 0:
		b.WriteString(describeOffer(checkout.Offers[0]))
	default:
		b.WriteString("\nTo pay, " + s.Settings.ReferToSupport() + "\n")
	}
	if page := s.Settings.ReadPolicy().Page; page != "" && len(checkout.Offers) > 0 {
		fmt.Fprintf(&b, "\nYou also find the links for paying when you log in to your account:\n%s\n", page)
	}
	return b.String(), nil
}

// ExplainUpgrade returns the sentence of a notice that says how an account gets more space.
func (s *Plans) ExplainUpgrade(a *lookup.Account) (string, error) {
	checkout, err := s.ReadCheckout(a)
	if err != nil && !errors.Is(err, mailstore.ErrDamaged) { // the notice matters more than its link
		return "", err
	}
	if page := s.Settings.ReadPolicy().Page; page != "" && checkout.CanUpgrade {
		return "Or get a larger plan, which begins at once:\n" + page + "\n", nil
	}
	return "Or ask your provider for more space.\n", nil
}

// describeOffer returns the paragraphs of a notice with the links of an offer.
func describeOffer(o Offer) string {
	var b strings.Builder
	if o.SubscribeURL != "" {
		fmt.Fprintf(&b, "\nPay for the plan %s with a subscription:\n%s\n", o.Plan, o.SubscribeURL)
	}
	if o.PrepaidURL != "" {
		fmt.Fprintf(&b, "\nPay for %s of the plan %s in advance:\n%s\n", o.DescribePeriod(), o.Plan, o.PrepaidURL)
	}
	return b.String()
}

// DescribePeriod returns the length of the prepaid period, such as "12 months".
func (o Offer) DescribePeriod() string {
	if o.PrepaidMonths == 1 {
		return "1 month"
	}
	return fmt.Sprintf("%d months", o.PrepaidMonths)
}

// explainRenewal returns the paragraph of a notice about a closed account whose subscription goes on, or "".
func (s *Plans) explainRenewal(t lookup.Terms) string {
	if !t.Renews {
		return ""
	}
	const text = "\nYour subscription still renews, because closing the account does not cancel it. "
	if manage := s.Settings.ReadPolicy().Provider.PaymentURL; manage != "" {
		return text + "Cancel it here:\n" + manage + "\n"
	}
	return text + "To cancel it, " + s.Settings.ReferToSupport() + "\n"
}

// ErrNotPayable means that an account is not closed for lack of a payment, or is also suspended.
var ErrNotPayable = errors.New("a payment would not open the account")

// DuePayment describes a closed account that a payment opens.
type DuePayment struct {
	Checkout
	Address string
	Zone    *time.Location
	// Pending means that the account has never been open, and CheckedOut that its user has ordered a payment.
	Pending, CheckedOut bool
	Paid                bool      // that payment has arrived, but is not applied yet
	Expires             time.Time // when the account is erased, or zero
}

// DescribeDuePayment returns how a closed account's user can pay, from this node's state, or ErrNotPayable.
// The caller has checked that user's password.
func (s *Plans) DescribeDuePayment(ctx context.Context, id mailstore.AccountID) (DuePayment, error) {
	info, err := s.Lookup.AccountByID(id)
	if err != nil {
		return DuePayment{}, err
	}
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return DuePayment{}, err
	}
	t, err := a.ReadTerms()
	if err != nil {
		return DuePayment{}, err
	}
	if !t.OpensByPayment() || info.Suspended || t.Closure.Concealed {
		return DuePayment{}, ErrNotPayable
	}
	zone, err := a.FindTimeZone()
	if err != nil {
		return DuePayment{}, err
	}
	checkout, err := s.ReadCheckout(a)
	if err != nil {
		return DuePayment{}, err
	}
	return DuePayment{
		Checkout:   checkout,
		Address:    a.Address(),
		Zone:       zone,
		Pending:    t.IsPending(),
		CheckedOut: t.Closure.CheckedOut,
		Paid:       t.IsPending() && t.Closure.PaidSince,
		Expires:    t.Closure.Erasure,
	}, nil
}

// ReadCheckout returns where an account's user can pay, and marks the plans that are too small.
func (s *Plans) ReadCheckout(a *lookup.Account) (Checkout, error) {
	t, err := a.ReadTerms()
	if err != nil {
		return Checkout{}, err
	}
	checkout, err := s.DescribeCheckout(a, t)
	if err != nil || t.IsPending() {
		return checkout, err
	}
	quota, err := a.Quota()
	if err != nil {
		return Checkout{}, err
	}
	for i, o := range checkout.Offers {
		checkout.Offers[i].TooSmall = o.Plan != t.Plan && o.Quota != 0 && o.Quota <= quota.UsedBytes
	}
	return checkout, nil
}
