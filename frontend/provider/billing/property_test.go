package billing_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
	"altmail.se/altmail/mailstore/lookup"
)

// storyPlans are the plans of a story, the smallest first, with the fewest and most days of a prepaid period.
var storyPlans = [...]struct {
	name        string
	prepaidDays [2]int
}{{"small", [2]int{365, 366}}, {"medium", [2]int{28, 31}}, {"large", [2]int{365, 366}}}

// charge is a payment as Stripe knows it. Its days count from the beginning of the story.
type charge struct {
	id          string
	plan        int
	contract    *contract // nil for a prepaid period
	first, last int
	hasCredit   bool

	isReported, isRefunded bool
}

// contract is a subscription as Stripe knows it.
type contract struct {
	stripetest.Customer
	plan, end       int
	failedUntil     int // the day of the next attempt, while its card fails
	isBound, isOver bool
}

// story is the life of one customer.
type story struct {
	*shop
	buyer     buyer
	rng       *rand.Rand
	start     time.Time
	today     int
	charges   []*charge
	contracts []*contract
	arrivals  map[int][]func() // by day
	inFlight  int              // events of which no copy has arrived
	log       []string
}

// findTime returns a time of a day. Each call gives a later second.
func (s *story) findTime(days int) time.Time {
	return s.start.AddDate(0, 0, days).Add(time.Duration(len(s.log)) * time.Second)
}

// sendLater lets copies of an event arrive within 70 days, most of them today.
func (s *story) sendLater(what string, event []byte, hasArrived *bool) {
	s.log = append(s.log, fmt.Sprintf("day %d: %s", s.today, what))
	s.inFlight++
	happened := s.today
	for range 1 + s.rng.IntN(3) {
		arrival := s.today + s.rng.IntN([]int{1, 1, 4, 70}[s.rng.IntN(4)])
		s.arrivals[arrival] = append(s.arrivals[arrival], func() {
			before := s.readTerms(s.buyer.id).PaidUntil
			for _, c := range s.charges {
				if c.contract == nil && c.first >= happened { // it may now begin in a shorter month
					days := storyPlans[c.plan].prepaidDays
					before = before.AddDate(0, 0, days[0]-days[1])
				}
			}
			s.post(event)
			if after := s.readTerms(s.buyer.id).PaidUntil; after.Before(before) {
				s.Errorf("day %d: an event moves the date back from %v to %v: %s", s.today, before, after, what)
			}
			if !*hasArrived {
				s.inFlight--
			}
			*hasArrived = true
		})
	}
}

func (s *story) payInvoice(c *contract, first, last int, formerPrice string) {
	paid := &charge{id: stripetest.NewID("in"), plan: c.plan, contract: c, first: first, last: last, hasCredit: formerPrice != ""}
	s.charges = append(s.charges, paid)
	c.end = last
	invoice := stripetest.Invoice{
		ID: paid.id, Price: "price_" + storyPlans[c.plan].name, FormerPrice: formerPrice, Start: s.findTime(first), End: s.findTime(last),
	}
	s.sendLater(fmt.Sprintf("%+v", *paid), c.PayInvoice(invoice), &paid.isReported)
}

func (s *story) playContract(c *contract) {
	isDue := s.today == max(c.end, c.failedUntil)
	switch {
	case isDue && s.rng.IntN(8) == 0:
		c.isOver = true
		s.sendLater(fmt.Sprintf("%p ends", c), c.DeleteSubscription(s.findTime(s.today)), new(bool))
	case s.today == c.end && s.rng.IntN(5) == 0:
		c.failedUntil = s.today + 1 + s.rng.IntN(20)
		s.sendLater(fmt.Sprintf("%p fails", c), c.UpdateSubscription(s.findTime(s.today), "past_due", false), new(bool))
	case isDue:
		if s.rng.IntN(10) == 0 {
			c.plan = s.rng.IntN(len(storyPlans))
		}
		s.payInvoice(c, c.end, c.end+30, "")
	case s.today < c.end && s.rng.IntN(100) == 0:
		former := "price_" + storyPlans[c.plan].name
		c.plan = s.rng.IntN(len(storyPlans))
		s.payInvoice(c, s.today, []int{c.end, c.end, s.today + 30, s.today + 90}[s.rng.IntN(4)], former)
	}
}

func (s *story) playDay() {
	s.contracts = slices.DeleteFunc(s.contracts, func(c *contract) bool { return c.isOver })
	for _, c := range s.contracts {
		s.playContract(c)
	}
	plan := s.rng.IntN(len(storyPlans))
	switch {
	case s.today == 0 || s.rng.IntN(60+300*len(s.contracts)) == 0:
		c := &contract{Customer: stripetest.NewSubscriber(s.buyer.Reference), plan: plan}
		s.contracts = append(s.contracts, c)
		s.sendLater("checkout", buyer{Customer: c.Customer}.checkOut(s.findTime(s.today)), &c.isBound)
		s.payInvoice(c, s.today, s.today+30, "")
	case s.rng.IntN(500) == 0:
		paid := &charge{id: stripetest.NewID("cs"), plan: plan, first: s.today}
		s.charges = append(s.charges, paid)
		s.sendLater(fmt.Sprintf("%+v", *paid), s.buyer.prepay(s.findTime(s.today), storyPlans[plan].name, paid.id), &paid.isReported)
	case s.rng.IntN(150) == 0:
		paid := s.charges[max(len(s.charges)-1-s.rng.IntN(4), 0)]
		if paid.isKnown() {
			testkit.Must(s.RefundPayment(s.ctx, paid.id, s.buyer.address))
			paid.isRefunded = true
			s.log = append(s.log, fmt.Sprintf("day %d: refund of %s", s.today, paid.id))
		}
	}
}

func (c *charge) isKnown() bool { return c.isReported && (c.contract == nil || c.contract.isBound) }

// listPaidDays returns how many days of each plan become available on each day, by the known charges.
// Months differ in length, and two subscriptions can share a day, so there is a lower bound 0 and an upper bound 1.
func (s *story) listPaidDays(bound int) map[int][len(storyPlans)]int {
	paid := map[int][len(storyPlans)]int{}
	addDays := func(date, plan, days int) {
		counts := paid[date]
		counts[plan] += days
		paid[date] = counts
	}
	billed := map[*contract]map[int]*charge{}
	begins := map[int]bool{}
	for _, c := range s.charges {
		if !c.isKnown() || c.isRefunded {
			continue
		}
		if c.contract == nil {
			addDays(c.first, c.plan, storyPlans[c.plan].prepaidDays[bound])
			continue
		}
		if billed[c.contract] == nil {
			billed[c.contract] = map[int]*charge{}
		}
		dates := billed[c.contract]
		begins[c.first] = true
		for date, old := range dates {
			if date >= c.first && (c.hasCredit || old.last == c.first) {
				dates[date] = &charge{plan: min(old.plan, c.plan), last: old.last}
			}
		}
		for date := c.first; date <= c.last; date++ {
			if dates[date] == nil || dates[date].plan <= c.plan {
				dates[date] = c
			}
		}
	}
	for _, dates := range billed {
		for date, c := range dates {
			if bound == 1 || date != c.last || !begins[date] {
				addDays(date, c.plan, 1)
			}
		}
	}
	return paid
}

// useDays walks through the calendar. It returns today's plan and the last paid day, or -1 for none.
func (s *story) useDays(bound int) (planToday, last int) {
	paid := s.listPaidDays(bound)
	planToday, last = -1, -1
	var left, none [len(storyPlans)]int
	for date := 0; len(paid) > 0 || left != none; date++ {
		best := -1
		for plan := range left {
			left[plan] += paid[date][plan]
			if left[plan] > 0 {
				best = plan
			}
		}
		delete(paid, date)
		if best >= 0 {
			left[best]--
			last = date
		}
		if date == s.today {
			planToday = best
		}
	}
	return planToday, last
}

func (s *story) checkAccount() {
	leastPlan, earliest := s.useDays(0)
	mostPlan, latest := s.useDays(1)
	if s.inFlight > 0 || leastPlan < 0 { // an account keeps its plan while Stripe is silent, and after its last day
		mostPlan = len(storyPlans)
	}
	t := s.readTerms(s.buyer.id)
	last := int(lookup.FindDay(t.PaidUntil) - lookup.FindDay(s.start))
	plan := slices.Index([]string{"small", "medium", "large"}, t.Plan)
	if plan < leastPlan || plan > mostPlan || last < earliest || last > latest {
		s.Fatalf("day %d: plan %d until day %d, want plan %d to %d until day %d to %d\n%s",
			s.today, plan, last, leastPlan, mostPlan, earliest, latest, strings.Join(s.log, "\n"))
	}
}

// playThreeYears checks an account on each day of a random story.
func playThreeYears(t *testing.T, seed uint64) {
	s := &story{shop: newShop(t), rng: rand.New(rand.NewPCG(seed, 0)), arrivals: map[int][]func(){}}
	s.policy.Schedule = provision.Schedule{}
	testkit.Must(s.Plans.SetPlan(s.ctx, "medium", func(p *lookup.Plan) {
		p.Quota = 3 << 29
		p.Sale = lookup.Sale{Prices: []string{"price_medium"}, PrepaidID: "plink_medium", PrepaidMonths: 1}
	}))
	s.start = s.Now().UTC().Truncate(day).Add(day + time.Hour)
	s.store.Advance(s.start.Sub(s.Now()))
	s.buyer = s.signUp()
	s.setDate(s.buyer, s.start.Add(-day)) // a pending account would not wait for a late checkout
	for ; s.today < 3*365; s.today++ {
		s.playDay()
		arrivals := s.arrivals[s.today]
		for _, i := range s.rng.Perm(len(arrivals)) {
			arrivals[i]()
		}
		testkit.Must(s.sweeper.Sweep(s.ctx))
		s.checkAccount()
		s.store.Advance(day)
	}
}

// No paid day is lost or counted twice, and no account has a smaller plan than it has paid for (H33).
func TestThreeYearsOfPayments(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if seed > 0 {
				testkit.MarkSlow(t)
			}
			playThreeYears(t, seed)
		})
	}
}
