package provision

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

func TestRecordFormats(t *testing.T) {
	at := time.Date(2027, 1, 31, 0, 0, 0, 0, time.UTC)
	got, err := json.Marshal([]any{
		lookup.Terms{
			Plan: "p", Copied: lookup.Copied{Quota: 1, Undelete: 2}, Customer: "c", PaidUntil: at,
			Unpaid:  lookup.Unpaid{Step: lookup.StepDeferred, Notice: "n", Announced: at, Next: lookup.StepClosed, NextAt: at, Erasure: at, Incarnation: "i"},
			Closure: lookup.Closure{By: byUser, Notice: "n", Announced: at, Erasure: at, Promised: at, Incarnation: "i", AfterSuspension: true, PaidSince: true, InPerson: true},
			SignUp:  signUpPassword, Inviter: "t", SuspendedByToken: true, FormerUndelete: lookup.FormerUndelete{Keep: 3, Until: at},
		},
		lookup.Plan{Quota: 1, Aliases: 2, Recipients: 3, NewRecipients: 4, Undelete: 5, Forwarding: true, Redirects: true},
		lookup.Alias{Note: "n", Off: true, Private: true, Approved: true, Published: true},
		BroadcastProgress{Broadcast{"s", "t", "p", "d"}, "id", at, at, []mailstore.AccountID{1}, 2},
		Heartbeat{At: at, Outages: 1, StripeSilent: true},
		lookup.Terms{
			Preservation: lookup.Preservation{Since: at, Until: at, Reason: "r"},
			Withholding:  lookup.Withholding{Since: at, Until: at},
			Closure:      lookup.Closure{Concealed: true, Lost: true},
			Ledger:       lookup.LedgerSummary{Known: true, ChangesPlan: true, PaysTwice: true, Renewal: 1, Joined: 2, Canceled: 3},
			Replaces:     7,
		},
	})
	want := strings.ReplaceAll(`[{"plan":"p","copied":{"quota":1,"undelete":2},"customer":"c","paid_until":@,`+
		`"unpaid":{"step":3,"notice":"n","announced":@,"next":4,"next_at":@,"erasure":@,"incarnation":"i"},`+
		`"closure":{"by":"user","notice":"n","announced":@,"erasure":@,"promised":@,"incarnation":"i","after_suspension":true,"paid_since":true,"in_person":true},`+
		`"sign_up":"password","inviter":"t","suspended_by_token":true,"former_undelete":{"keep":3,"until":@}},`+
		`{"quota":1,"aliases":2,"recipients":3,"new_recipients":4,"undelete":5,"forwarding":true,"redirects":true},{"note":"n","off":true,"claimed":true,"approved":true,"published":true},`+
		`{"subject":"s","text":"t","plan":"p","domain":"d","id":"id","began":@,"updated":@,"batch":[1],"count":2},{"at":@,"outages":1,"stripe_silent":true},`+
		`{"preservation":{"since":@,"until":@,"reason":"r"},"withholding":{"since":@,"until":@},"closure":{"concealed":true,"lost":true},`+
		`"ledger":{"known":true,"changes_plan":true,"pays_twice":true,"renewal":"1970-01-02","joined":"1970-01-03","canceled":"1970-01-04"},`+
		`"replaces":"7"}]`, "@", `"2027-01-31T00:00:00Z"`)
	if err != nil || string(got) != want {
		t.Errorf("got %s, %v", got, err)
	}
}
