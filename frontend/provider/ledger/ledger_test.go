package ledger

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/lookup"
)

var plans = lookup.Plans{"small": {Quota: 1}, "medium": {Quota: 2}, "large": {}}

// findTime returns noon of a day. Day 0 is 2029-01-01, so no test meets a leap year.
func findTime(day int) time.Time { return time.Date(2029, 1, 1+day, 12, 0, 0, 0, time.UTC) }

func findDay(day int) lookup.Day { return lookup.FindDay(findTime(day)) }

// account is a ledger with the actions of a test. Their first argument is the day of the action.
type account struct{ Ledger }

func (a *account) addPayment(p Payment) {
	p.ID = fmt.Sprint(p.Subscription, int(lookup.FindDay(p.Start)-findDay(0)))
	p.Created = p.Start
	if err := a.AddPayment(p, plans); err != nil {
		panic(err)
	}
}

func (a *account) prepayYear(day int, plan string) {
	a.addPayment(Payment{Plan: plan, Start: findTime(day), Months: 12})
}

func (a *account) payInvoice(day, end int, subscription, plan string, hasCredit bool) {
	a.BindSubscription(Subscription{ID: subscription, Ordered: findTime(day)})
	a.addPayment(Payment{Subscription: subscription, Plan: plan, Start: findTime(day), End: findTime(end), HasCredit: hasCredit})
}

func (a *account) setTerms(day, until int, plan string) {
	before := a.ComputeStatement(findDay(day), plans).Entitlement
	a.AddCorrection(before, Entitlement{plan, findDay(until)}, findTime(day), plans)
}

func (a *account) refundPayment(id string) { a.RefundPayment(a.FindPayment(id), plans) }

// describe returns the plans from a day on, each with its last day.
func (a *account) describe(day int) string {
	var periods []string
	for _, p := range a.ComputeStatement(findDay(day), plans).ListPeriods() {
		periods = append(periods, fmt.Sprint(p.Plan, " ", int(p.PaidUntil-findDay(0))))
	}
	return strings.Join(periods, ", ")
}

func TestStories(t *testing.T) {
	const today = 100
	for name, c := range map[string]struct {
		want string
		play func(*account)
	}{
		"a month does not upgrade a year": {"large 120, small 395", func(a *account) {
			a.prepayYear(0, "small")
			a.payInvoice(90, 120, "a", "large", false)
		}},
		"a smaller plan waits": {"large 364, small 729", func(a *account) {
			a.prepayYear(0, "large")
			a.prepayYear(90, "small")
		}},
		"a credited year keeps its date, and counts once": {"small 365", func(a *account) {
			a.payInvoice(0, 365, "a", "large", false)
			a.payInvoice(60, 90, "a", "small", true)
			a.payInvoice(90, 120, "a", "small", false)
		}},
		"an invoice from before its checkout takes no day": {"small 231", func(a *account) {
			a.setTerms(50, 200, "small")
			a.payInvoice(90, 120, "a", "small", false)
			a.payInvoice(10, 11, "a", "small", false)
		}},
		"a new subscription follows the former": {"small 120", func(a *account) {
			a.payInvoice(60, 90, "a", "small", false)
			a.payInvoice(90, 120, "b", "small", false)
		}},
		"a change of plan takes no day of another subscription": {"large 110, small 121", func(a *account) {
			a.payInvoice(60, 90, "a", "small", false)
			a.payInvoice(80, 110, "b", "small", false)
			a.payInvoice(90, 110, "b", "large", true)
		}},
		"silence keeps the larger plan": {"large 100, small 395", func(a *account) {
			a.prepayYear(0, "small")
			a.payInvoice(30, 60, "a", "large", false)
		}},
		"time that was recorded by hand waits too": {"large 120, small 231", func(a *account) {
			a.setTerms(0, 200, "small")
			a.payInvoice(90, 120, "a", "large", false)
		}},
		"a date stands for missing invoices": {"small 120", func(a *account) {
			a.payInvoice(30, 60, "a", "small", false)
			a.setTerms(70, 110, "small")
			a.payInvoice(90, 120, "a", "small", false)
			a.payInvoice(60, 90, "a", "small", false)
		}},
		"days of grace do not replace a late year": {"large 444", func(a *account) {
			a.setTerms(85, 92, "small")
			a.prepayYear(80, "large")
		}},
		"an earlier date takes no unknown payment": {"small 120", func(a *account) {
			a.payInvoice(60, 90, "a", "small", false)
			a.setTerms(95, 70, "small")
			a.payInvoice(90, 120, "a", "small", false)
		}},
		"a refund leaves a gift": {"small 119", func(a *account) {
			a.prepayYear(0, "small")
			a.setTerms(90, 394, "small")
			a.refundPayment("0")
		}},
		"a refund after an earlier date takes no more": {"small 364", func(a *account) {
			a.prepayYear(0, "small")
			a.prepayYear(1, "small")
			a.setTerms(2, 364, "small")
			a.refundPayment("1")
		}},
		"the refund of an old month leaves the date": {"small 120", func(a *account) {
			a.payInvoice(60, 90, "a", "small", false)
			a.payInvoice(90, 120, "a", "small", false)
			a.refundPayment("a60")
		}},
		"the refund of the only payment leaves a date": {" 89", func(a *account) {
			a.prepayYear(90, "small")
			a.refundPayment("90")
		}},
		"a mistyped date is undone": {"large 364, small 729", func(a *account) {
			a.prepayYear(0, "large")
			a.prepayYear(1, "small")
			a.setTerms(90, 95, "large")
			a.setTerms(91, 729, "large")
		}},
		"a refund is undone": {"large 364, small 739", func(a *account) {
			a.prepayYear(0, "large")
			a.prepayYear(1, "small")
			a.setTerms(90, 739, "large")
			a.refundPayment("0")
			a.UndoRefund(a.FindPayment("0"))
		}},
		"a removed plan blocks no upgrade": {"large 454, small 729", func(a *account) {
			a.prepayYear(0, "tiny")
			former := lookup.Plans{"tiny": {Quota: 1}, "small": {Quota: 2}}
			a.AddCorrection(Entitlement{"tiny", findDay(364)}, Entitlement{"small", findDay(364)}, findTime(10), former)
			a.prepayYear(90, "large")
		}},
		"a later date extends the last plan": {"large 364, small 739", func(a *account) {
			a.prepayYear(0, "large")
			a.prepayYear(1, "small")
			a.setTerms(90, 739, "large")
		}},
		"the operator's plan is for all time that is left": {"large 729", func(a *account) {
			a.prepayYear(0, "medium")
			a.prepayYear(1, "small")
			a.setTerms(90, 729, "large")
		}},
	} {
		var a account
		c.play(&a)
		if got := a.describe(today); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// A correction gives exactly what the operator has set, and dropping old entries changes no result.
func TestRandomCorrections(t *testing.T) {
	names := []string{"small", "medium", "large"}
	for _, seed := range []uint64{1, 2, 9} {
		rng := rand.New(rand.NewPCG(seed, 0))
		var a, whole account
		for day := 0; day < 3000; day += 1 + rng.IntN(50) {
			plan := names[rng.IntN(len(names))]
			switch rng.IntN(8) {
			case 0:
				a.prepayYear(day, plan)
			case 1:
				until := day - 50 + rng.IntN(400)
				want := Entitlement{plan, findDay(until)}
				if a.ComputeStatement(findDay(day), plans).Entitlement == want {
					continue
				}
				a.setTerms(day, until, plan)
				whole.Corrections = append(whole.Corrections, a.Corrections[len(a.Corrections)-1])
				if got := a.ComputeStatement(findDay(day), plans).Entitlement; got != want {
					t.Fatalf("seed %d, day %d: the operator has set %v, but the account has %v", seed, day, want, got)
				}
				continue
			default:
				a.payInvoice(day, day+30, fmt.Sprint("s", rng.IntN(2), "-"), plan, rng.IntN(2) == 0)
			}
			p := a.Payments[len(a.Payments)-1]
			p.After = len(whole.Corrections)
			whole.Payments = append(whole.Payments, p)
			if p.Subscription != "" {
				whole.BindSubscription(Subscription{ID: p.Subscription, Ordered: findTime(day)})
			}
			if got, want := a.describe(day), whole.describe(day); got != want {
				t.Fatalf("seed %d, day %d: %q, but with all entries %q", seed, day, got, want)
			}
		}
		if entries := len(a.Payments) + len(a.Corrections); entries != MaxEntries || len(a.Carried) > MaxEntries {
			t.Fatalf("seed %d: %d entries and %d carried periods", seed, entries, len(a.Carried))
		}
	}
}

func TestLedgersOfFormerVersionKeepPlanAndDate(t *testing.T) {
	const (
		small = `{"id":"cs_1","plan":"small","start":"2029-01-01T12:00:00Z","created":"2029-01-01T12:00:00Z","months":12`
		large = `{"id":"cs_2","plan":"large","start":"2029-02-01T12:00:00Z","created":"2029-02-01T12:00:00Z","months":12}`
	)
	for name, c := range map[string]struct {
		stored, plan string
		until        int
		next         func(*account)
		want         string
	}{
		"an upgrade of all time": {
			`{"payments":[` + small + `},` + large + `],"result":"2030-12-31T00:00:00Z"}`, "large", 729,
			func(a *account) { a.refundPayment("cs_2") }, "small 364",
		},
		"a payment after a refund": {
			`{"payments":[` + small + `,"settled":true},` + large + `],"base":"2028-12-31T00:00:00Z"}`, "large", 395,
			func(a *account) { a.prepayYear(100, "small") }, "large 395, small 760",
		},
		"a date that was set last": {
			`{"payments":[` + small + `}],"result":"2029-12-31T00:00:00Z"}`, "medium", 200,
			func(a *account) { a.prepayYear(100, "large") }, "large 464, medium 565",
		},
		"a year that was recorded by hand": {
			`{}`, "small", 455, func(a *account) { a.prepayYear(90, "small") }, "small 455",
		},
		"a second year": {
			`{}`, "small", 464, func(a *account) { a.prepayYear(100, "small") }, "small 829",
		},
		"an imported year that is credited": {
			`{"subscriptions":[{"id":"a"}]}`, "large", 400,
			func(a *account) {
				a.payInvoice(100, 130, "a", "small", true)
				if err := a.ImportPeriod(a.Subscriptions[0], "large", time.Time{}, findTime(400), plans); err != nil {
					t.Error(err)
				}
			}, "small 400",
		},
		"an imported subscription": {
			`{"subscriptions":[{"id":"a"}]}`, "small", 110,
			func(a *account) { a.payInvoice(100, 110, "a", "large", true) }, "large 110",
		},
	} {
		var a account
		testkit.NoError(t, json.Unmarshal([]byte(c.stored), &a))
		a.Adopt(Entitlement{c.plan, findDay(c.until)}, findTime(100), plans)
		if got := a.describe(100); got != fmt.Sprint(c.plan, " ", c.until) {
			t.Errorf("%s: the account has %q", name, got)
		}
		c.next(&a)
		if got := a.describe(100); got != c.want {
			t.Errorf("%s: afterwards %q, want %q", name, got, c.want)
		}
	}
}

// During an upgrade, version 0.1.0 rewrites a ledger also for an event that pays nothing.
func TestLaterPlanOutlastsFormerVersion(t *testing.T) {
	var a account
	a.prepayYear(0, "large")
	a.prepayYear(1, "small")
	a.Adopt(Entitlement{"large", findDay(729)}, findTime(100), plans)
	if got := a.describe(100); got != "large 364, small 729" {
		t.Errorf("the account has %q", got)
	}
}

func TestSubscriptionBesidePrepaidTime(t *testing.T) {
	for _, c := range []struct {
		day       int
		plan      string
		isSurplus bool
	}{{100, "small", true}, {100, "large", false}, {340, "small", false}} {
		var a account
		a.prepayYear(0, "small")
		a.payInvoice(c.day, c.day+30, "a", c.plan, false)
		renewing := a.ComputeStatement(findDay(c.day), plans).Renewing
		if slices.ContainsFunc(renewing, func(r Renewal) bool { return r.Surplus }) != c.isSurplus {
			t.Errorf("%+v: %+v", c, renewing)
		}
	}
}

func TestPrepaidPeriodEndsInItsMonth(t *testing.T) {
	for _, c := range []struct {
		start  string
		months int
		want   string
	}{
		{"2027-01-01", 1, "2027-01-31"},
		{"2027-01-28", 1, "2027-02-27"},
		{"2027-01-29", 1, "2027-02-28"},
		{"2027-01-31", 1, "2027-02-28"},
		{"2027-08-31", 6, "2028-02-29"},
		{"2028-02-29", 12, "2029-02-28"},
	} {
		var start lookup.Day
		testkit.NoError(t, start.UnmarshalText([]byte(c.start)))
		if got := findLastDay(start, c.months).String(); got != c.want {
			t.Errorf("%d months from %s end on %s, want %s", c.months, c.start, got, c.want)
		}
	}
}

func TestStoredFormat(t *testing.T) {
	at, day := findTime(0), findDay(0)
	l := Ledger{
		[]Subscription{{"sub", "cus", at, true, true, at, day, day, day, true, true}},
		[]Payment{{"in", "cus", "sub", "pi", "p", at, at, at, 1, true, true, "r", 1, true, true}},
		at, at, at,
		[]Correction{{at, Entitlement{"p", day}, true, true, true, []Deduction{{"in", 1}}}},
		balance{{"p", day, day, day, fromInvoice, at, []string{"sub"}, day}},
		&Entitlement{"p", day},
		day,
	}
	want := strings.NewReplacer("T", `"2029-01-01T12:00:00Z"`, "D", `"2029-01-01"`).Replace(
		`{"subscriptions":[{"id":"sub","customer":"cus","changed":T,"stopped":true,"ended":true,` +
			`"ordered":T,"billed":D,"failed":D,"postponed":D,"announced":true,"accepted":true}],` +
			`"payments":[{"id":"in","customer":"cus","subscription":"sub","payment_intent":"pi","plan":"p","start":T,` +
			`"created":T,"end":T,"months":1,"has_credit":true,"settled":true,"review":"r","after":1,"imported":true,"refunded":true}],` +
			`"base":T,"result":T,"forgotten":T,` +
			`"corrections":[{"at":T,"plan":"p","paid_until":D,"sets_plan":true,"exact":true,"adopted":true,"deductions":[{"payment":"in","days":1}]}],` +
			`"carried":[{"plan":"p","first":D,"last":D,"earliest":D,"source":"invoice","paid":T,"subscriptions":["sub"],"renewal":D}],` +
			`"applied":{"plan":"p","paid_until":D},"reminded":D}`)
	got, err := json.Marshal(l)
	if err != nil || string(got) != want {
		t.Errorf("\n got %s (%v)\nwant %s", got, err, want)
	}
	var read Ledger
	if err := json.Unmarshal([]byte(want), &read); err != nil || !reflect.DeepEqual(read, l) {
		t.Errorf("read %+v (%v)", read, err)
	}
}
