package ledger

import (
	"math"
	"slices"
	"time"

	"altmail.se/altmail/mailstore/lookup"
)

// forever is later than every paid day.
const forever = lookup.Day(math.MaxInt32 / 2)

// period is a run of paid days of one plan. The JSON is frozen.
type period struct {
	Plan string `json:"plan,omitempty"`
	// First and Last are its dates if it need not wait. No day is used before its date, or before Earliest.
	First    lookup.Day `json:"first"`
	Last     lookup.Day `json:"last"`
	Earliest lookup.Day `json:"earliest,omitempty"`

	Source source    `json:"source"`
	Paid   time.Time `json:"paid,omitzero"` // the Start of its payment
	// Subscriptions are those whose invoices mean the same days if they have the same dates.
	Subscriptions []string `json:"subscriptions,omitempty"`
	// Renewal is the day on which their next invoice should begin.
	Renewal lookup.Day `json:"renewal,omitempty"`
}

// source says where a period comes from. The values are stored.
type source string

const (
	fromInvoice    source = "invoice"
	fromImport     source = "import" // see Payment.Imported
	fromPrepayment source = "prepayment"
	fromCorrection source = "correction"
)

// keepDates returns the part of a period between two dates, which may be none.
func (p period) keepDates(first, last lookup.Day) balance {
	p.First = max(p.First, first)
	p.Last = min(p.Last, last)
	if p.First > p.Last {
		return nil
	}
	return balance{p}
}

// balance has an account's paid periods, the oldest first. Its methods do not modify it.
type balance []period

// removeDates returns the balance without some dates of the periods that match.
func (b balance) removeDates(first, last lookup.Day, matches func(period) bool) balance {
	out := make(balance, 0, len(b)+1)
	for _, p := range b {
		if p.Last < first || p.First > last || !matches(p) {
			out = append(out, p)
			continue
		}
		out = append(out, p.keepDates(0, first-1)...)
		out = append(out, p.keepDates(last+1, forever)...)
	}
	return out
}

// changePlan returns the balance with another plan for some dates of the periods that match.
func (b balance) changePlan(first, last lookup.Day, plan string, matches func(period) bool) balance {
	out := b.removeDates(first, last, matches)
	for _, p := range b {
		if matches(p) {
			p.Plan = plan
			out = append(out, p.keepDates(first, last)...)
		}
	}
	return out
}

// use is a period with the days of the calendar on which it applies.
type use struct {
	period
	from, until lookup.Day
}

// keepDays returns the part of the period that applies between two days, which may be none.
func (u use) keepDays(from, until lookup.Day) balance {
	delay := u.from - u.First
	return u.keepDates(from-delay, until-delay)
}

// scheduleDays is the rule of this package. It returns the uses of all paid days in the order of the
// calendar. Of two periods with the same plan, the older is used first.
func (b balance) scheduleDays(plans lookup.Plans) []use {
	left := slices.Clone(b)
	slices.SortStableFunc(left, func(p, q period) int { return plans.ComparePlans(q.Plan, p.Plan) })
	uses := make([]use, 0, len(b))
	for day := lookup.Day(0); len(left) > 0; {
		best, next := left.findAvailable(day)
		if best < 0 {
			day = next
			continue
		}
		p := &left[best]
		days := min(p.Last-p.First+1, next-day)
		u := use{period: *p, from: day, until: day + days - 1}
		u.Last = u.First + days - 1
		uses = append(uses, u)
		day += days
		p.First += days
		if p.First > p.Last {
			left = slices.Delete(left, best, best+1)
		}
	}
	return uses
}

// findAvailable returns the index of the first period that is available on a day, or -1. next is the day
// on which one before it becomes available.
func (b balance) findAvailable(day lookup.Day) (index int, next lookup.Day) {
	next = forever
	for i := range b {
		available := max(b[i].First, b[i].Earliest)
		if available <= day {
			return i, next
		}
		next = min(next, available)
	}
	return -1, next
}

// findEnd returns the last paid day, or 0.
func (b balance) findEnd(plans lookup.Plans) lookup.Day {
	uses := b.scheduleDays(plans)
	if len(uses) == 0 {
		return 0
	}
	return uses[len(uses)-1].until
}

// dropUsedDays returns the balance without what is used before a day. The last paid day always stays.
func (b balance) dropUsedDays(day lookup.Day, plans lookup.Plans) (out balance) {
	day = min(day, b.findEnd(plans))
	for _, u := range b.scheduleDays(plans) {
		u.Earliest = max(u.Earliest, day)
		out = append(out, u.keepDays(day, forever)...)
	}
	return out
}

// addPrepayment adds as many days as the months have, counted from the day on which they begin to apply.
func (b balance) addPrepayment(p Payment, plans lookup.Plans) balance {
	paid := lookup.FindDay(p.Start)
	begin := paid
	for _, u := range b.scheduleDays(plans) {
		if u.from <= begin && begin <= u.until && plans.ComparePlans(u.Plan, p.Plan) >= 0 {
			begin = u.until + 1
		}
	}
	last := paid + findLastDay(begin, p.Months) - begin
	return slices.Concat(b, balance{{Plan: p.Plan, First: paid, Last: last, Source: fromPrepayment, Paid: p.Start}})
}

// findLastDay returns the last day of some months that begin on a day.
func findLastDay(begin lookup.Day, months int) lookup.Day {
	first := begin.FindStart()
	next := first.AddDate(0, months, 0)
	if next.Day() != first.Day() { // the last month lacks that day, so the period ends with the month
		return lookup.FindDay(next.AddDate(0, 0, -next.Day()))
	}
	return lookup.FindDay(next) - 1
}

// addInvoice adds the dates of an invoice. A subscription pays for each date once, with the largest plan
// that it has charged for and not credited. billed is its Subscription.Billed.
func (b balance) addInvoice(p Payment, billed lookup.Day, plans lookup.Plans) balance {
	last := lookup.FindDay(p.End)
	first := min(lookup.FindDay(p.Start), last)
	paid := period{
		Plan: p.Plan, First: first, Last: last,
		Source: fromInvoice, Paid: p.Start, Subscriptions: []string{p.Subscription}, Renewal: last,
	}
	if p.Imported {
		paid.Source = fromImport
	}
	isOwn := func(old period) bool { return slices.Contains(old.Subscriptions, p.Subscription) }
	isLarger := func(old period) bool { return plans.ComparePlans(old.Plan, p.Plan) > 0 }

	// A period ends at some hour of the day on which the next begins. That day counts for the next.
	b = b.removeDates(first, first, func(old period) bool { return old.Renewal == first && isOwn(old) })
	isMidPeriod := slices.ContainsFunc(b, func(old period) bool { return isOwn(old) && old.First <= first && first <= old.Last })
	if !isMidPeriod {
		b = b.removeDates(first, first, func(old period) bool {
			return old.Renewal == first && old.Source == fromInvoice && !isLarger(old)
		})
	}
	if p.HasCredit {
		// The credited days after the invoice stay, because no event may shorten the paid time (SECURITY.md).
		// They have at most the new plan, and the next invoices take their place.
		isCredited := func(old period) bool { return isOwn(old) && isLarger(old) && !old.Paid.After(p.Start) }
		b = b.changePlan(first, max(last, billed), p.Plan, isCredited)
		b = b.changePlan(last, forever, p.Plan, func(old period) bool { return isCredited(old) && old.Source != fromCorrection })
	}
	// A newer invoice is in the balance if a correction has come between their events.
	prevails := func(old period) bool { return isLarger(old) || old.Paid.After(p.Start) }
	b = b.removeDates(first, last, func(old period) bool { return isOwn(old) && !prevails(old) })
	added := balance{paid}
	for _, old := range b {
		if old.Last >= first && isOwn(old) {
			added = added.removeDates(old.First, old.Last, isOwn)
		}
	}
	return append(b, added...)
}

// applyCorrection returns the balance that has the correction's date and plan. The days that it adds
// stand for invoices of the given subscriptions, if those come later.
func (b balance) applyCorrection(c Correction, subscriptions []string, plans lookup.Plans) (out balance) {
	begin := min(lookup.FindDay(c.At), c.PaidUntil)
	var end lookup.Day
	for _, u := range b.scheduleDays(plans) {
		if c.Exact && u.from > c.PaidUntil {
			break
		}
		end = u.until
		changed := u
		_, exists := plans[u.Plan]
		if c.SetsPlan && (c.Exact || !exists || plans.ComparePlans(c.Plan, u.Plan) > 0) {
			changed.Plan = c.Plan
			changed.Earliest = max(u.Earliest, begin)
		}
		out = append(out, u.keepDays(0, begin-1)...)
		out = append(out, changed.keepDays(begin, c.PaidUntil)...)
		if !c.Exact {
			out = append(out, u.keepDays(c.PaidUntil+1, forever)...)
		}
	}
	added := period{Plan: c.Plan, Last: forever, Source: fromCorrection, Subscriptions: subscriptions, Renewal: c.PaidUntil}
	return append(out, added.keepDates(end+1, c.PaidUntil)...)
}
