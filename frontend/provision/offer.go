package provision

// This file says what is for sale, and where an account's user pays.

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/frontend/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// These constants bound a plan's lookup.Sale.
const (
	maxPrices        = 10
	maxDescription   = 200 // bytes
	maxPrepaidMonths = 120
)

// PlanChangeWindow is how much paid time may be left when a new payment buys another plan. That plan
// applies at once, so with more left, a month of a large plan would upgrade years of a small one.
const PlanChangeWindow = 31 * 24 * time.Hour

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
	Plan  string
	Quota uint64 // bytes; 0 is no limit
	// Sale has at least one of its two links.
	lookup.Sale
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
			offers = append(offers, Offer{Plan: name, Quota: plan.Quota, Sale: plan.Sale})
		}
	}
	// Without a limit, the subtraction gives the largest number.
	slices.SortStableFunc(offers, func(a, b Offer) int { return cmp.Compare(a.Quota-1, b.Quota-1) })
	return offers, nil
}

// Checkout says where an account's user can pay. It is zero if the provider has set no link.
type Checkout struct {
	// Offers have links that name the account. Its own plan comes first.
	Offers []Offer
	// ManageURL is where the user changes or cancels a subscription, and PayURL where to pay
	// without an offer. At most one of them is set.
	ManageURL, PayURL string
}

// DescribeCheckout returns where to pay for an account with some terms, from this node's state. It offers
// nothing that would be paid twice, nor to an account that has no last paid day.
func (s *Plans) DescribeCheckout(id mailstore.AccountID, t lookup.Terms) (Checkout, error) {
	offers, err := s.ListOffers()
	if err != nil {
		return Checkout{}, err
	}
	var out Checkout
	provider := s.Settings.ReadPolicy().Provider
	if t.Renews || (len(offers) > 0 && t.Customer != "") {
		out.ManageURL = provider.PaymentURL
	} else if len(offers) == 0 {
		out.PayURL = provider.PaymentURL
	}
	now, _ := s.Settings.ReadClock()
	isDue := t.IsPending() || t.Unpaid.Step != lookup.StepNone
	if !isDue && t.PaidUntil.IsZero() {
		return Checkout{ManageURL: out.ManageURL}, nil
	}
	// The portal's login needs a mailbox that may be this one, so a late subscriber can also begin anew.
	isLate := isDue && !now.Before(findPaidEnd(t))
	if t.Renews && !isLate {
		return out, nil
	}
	reference, err := s.DeriveReference(id)
	if err != nil {
		return Checkout{}, err
	}
	for _, o := range offers {
		o.SubscribeURL = addReference(o.SubscribeURL, reference)
		o.PrepaidURL = addReference(o.PrepaidURL, reference)
		if o.Plan == t.Plan {
			out.Offers = slices.Insert(out.Offers, 0, o)
		} else if t.PaidUntil.Before(now.Add(PlanChangeWindow)) {
			out.Offers = append(out.Offers, o)
		}
	}
	return out, nil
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

// DeriveReference returns the text by which a payment names an account: its id, and a keyed hash of
// that. Without the hash, anybody who knows an id could change that account's plan by paying for another.
func (s *Plans) DeriveReference(id mailstore.AccountID) (string, error) {
	// No address has a space, so this is never the hash of one.
	hash, err := s.Lookup.AddressHash("payment reference " + id.String())
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%016x%x", uint64(id), hash[:]), nil
}

// ResolveReference returns the account of a result of DeriveReference, which may be erased. For any
// other text it returns 0.
func (s *Plans) ResolveReference(reference string) (mailstore.AccountID, error) {
	const idDigits = 16
	id, err := strconv.ParseUint(reference[:min(idDigits, len(reference))], 16, 64)
	if err != nil {
		return 0, nil
	}
	want, err := s.DeriveReference(mailstore.AccountID(id))
	if err != nil {
		return 0, err
	}
	if subtle.ConstantTimeCompare([]byte(reference), []byte(want)) != 1 {
		return 0, nil
	}
	return mailstore.AccountID(id), nil
}

// explainPayment returns the paragraphs of a notice that say where to pay for an account.
func (s *Plans) explainPayment(id mailstore.AccountID, t lookup.Terms) (string, error) {
	checkout, err := s.DescribeCheckout(id, t)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	if t.Renews && checkout.ManageURL != "" {
		fmt.Fprintf(&b, "\nCheck your subscription and its payment method here:\n%s\n", checkout.ManageURL)
	}
	if checkout.PayURL != "" {
		fmt.Fprintf(&b, "\nPay here:\n%s\n", checkout.PayURL)
	}
	if len(checkout.Offers) > 0 {
		if t.Renews {
			b.WriteString("\nYou can also pay anew. Then cancel your subscription, so that you do not pay twice.\n")
		}
		b.WriteString(describeOffer(checkout.Offers[0]))
	}
	if page := s.Settings.ReadPolicy().Page; page != "" && len(checkout.Offers) > 0 {
		fmt.Fprintf(&b, "\nYou also find the links for paying when you log in to your account:\n%s\n", page)
	}
	if b.Len() > 0 {
		return b.String(), nil
	}
	return "\nTo pay, " + s.Settings.referToSupport() + "\n", nil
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
	return text + "To cancel it, " + s.Settings.referToSupport() + "\n"
}

// ErrNotPayable means that an account is not closed for lack of a payment, or is also suspended.
var ErrNotPayable = errors.New("a payment would not open the account")

// DuePayment describes a closed account that a payment opens.
type DuePayment struct {
	Checkout
	Address string
	Zone    *time.Location
	Renews  bool // see lookup.Terms
	// Pending means that the account has never been open, and CheckedOut that its user has ordered a payment.
	Pending, CheckedOut bool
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
	checkout, err := s.DescribeCheckout(id, t)
	if err != nil {
		return DuePayment{}, err
	}
	return DuePayment{
		Checkout:   checkout,
		Address:    a.Address(),
		Zone:       zone,
		Renews:     t.Renews,
		Pending:    t.IsPending(),
		CheckedOut: t.Closure.CheckedOut,
		Expires:    t.Closure.Erasure,
	}, nil
}

// ReadCheckout returns where the user of an open account can pay.
func (s *Plans) ReadCheckout(a *lookup.Account) (Checkout, error) {
	t, err := a.ReadTerms()
	if err != nil {
		return Checkout{}, err
	}
	return s.DescribeCheckout(a.ID(), t)
}
