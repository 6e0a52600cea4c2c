package queue

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// The conditions of cluster status that this package detects.
var (
	sendingBlocked = condition.Define(condition.Kind{
		Code:        "sending_blocked",
		Severity:    condition.Problem,
		Meaning:     "A node cannot send, and leaves outgoing mail to the other nodes.",
		Remedy:      "Run `altmail config check` there.",
		Restriction: "no node can send to other servers",
	})
	relayFailing = condition.Define(condition.Kind{
		Code:     "relay_failing",
		Severity: condition.Warning,
		Subject:  "the domain",
		Meaning:  "A node cannot pass incoming mail to the other server of a domain that is partly here. The senders keep that mail.",
		Remedy:   "Repair that server, or give its address with `altmail route set DOMAIN --relay HOST:PORT`.",
	})
	senderBlocklisted = condition.Define(condition.Kind{
		Code:     "sender_blocklisted",
		Severity: condition.Problem,
		Meaning:  "Other servers refuse a node's address as blocklisted.",
		Remedy:   "Ask for delisting. Until then, run `altmail route set DOMAIN --via NODE`.",
	})
	queueHeld = condition.Define(condition.Kind{
		Code:     "queue_held",
		Severity: condition.Problem,
		Subject:  "the reason",
		Meaning:  "Outgoing mail is held for your review.",
		Remedy:   "Run `altmail queue list`, then release or delete the entries.",
	})
	smarthostFailing = condition.Define(condition.Kind{
		Code:     "smarthost_failing",
		Severity: condition.Problem,
		Meaning:  "Mail has waited for the smarthost for more than four minutes.",
		Remedy:   "`altmail queue list` shows the replies.",
	})
	queueLong = condition.Define(condition.Kind{
		Code:     "queue_long",
		Severity: condition.Problem,
		Meaning:  "At least 100 entries wait in the outbound queue, one for more than an hour.",
		Remedy:   "`altmail queue list` shows the replies.",
	})
)

// ListNodeWarnings returns this node's obstacles to sending. Without queued mail, those of its
// connectivity are only logged, so that a cluster that never sends stays healthy.
func (r *Runner) ListNodeWarnings() (out []condition.Condition) {
	if warnings, blocked := r.Blocked(); blocked {
		out = append(out, sendingBlocked.New("", "it leaves outgoing mail to the other nodes; %s. "+
			"Run altmail config check there; altmail queue list shows what waits", strings.Join(warnings, "; ")))
	}
	if all := r.Blocklistings(); len(all) > 0 {
		b := all[0]
		others := ""
		if len(all) > 1 {
			others = fmt.Sprintf(" and %d more", len(all)-1)
		}
		out = append(out, senderBlocklisted.New("",
			"its address is refused as blocklisted (such as by %s%s: %q), so that mail waits for a node that is accepted. Ask for delisting; "+
				"until then: altmail route set %s --via NODE, or --relay HOST:PORT", b.Host, others, b.Reply, b.Domain))
	}
	return out
}

// ListWarnings returns a line for each domain whose other server this node could not use.
func (r *Relays) ListWarnings() (out []condition.Condition) {
	faults, err := r.ListFaults()
	if err != nil {
		return []condition.Condition{condition.Unreadable.New("routes", "the routes cannot be read; run: altmail check")}
	}
	for _, domain := range slices.Sorted(maps.Keys(faults)) {
		location, err := r.Runner.config().Lookup.LocateDomain(domain)
		if err == nil && location != lookup.Partly { // the move has ended
			continue
		}
		out = append(out, relayFailing.New(domain,
			"it defers incoming mail for the other server of %s (%s); repair that server, or see altmail route list", domain, faults[domain]))
	}
	return out
}

// ListProblems returns the lines of cluster status about the outbound queue. smarthost is the value
// of outbound.smarthost.
func (s Stats) ListProblems(smarthost string) (out []condition.Condition) {
	for reason, entries := range s.Held {
		hold := mailstore.Hold(reason)
		if entries == 0 || hold == mailstore.NotHeld {
			continue
		}
		why := hold.String()
		if hold == mailstore.HoldLimit {
			why += ": " + s.Limits.String()
		}
		out = append(out, queueHeld.New(hold.String(),
			"held entries in the outbound queue: %d (%s); review them with altmail queue list, then release or delete them", entries, why))
	}
	if smarthost != "" && s.Deferred > 4*time.Minute {
		out = append(out, smarthostFailing.New("",
			"mail waits for the smarthost %s; altmail queue list shows the replies, and altmail config set outbound.smarthost changes it", smarthost))
	}
	// One dead domain is normal. Old mail together with a long queue is not.
	if waiting := s.Held[mailstore.NotHeld]; waiting >= 100 && s.Oldest > time.Hour {
		out = append(out, queueLong.New("",
			"%d entries wait in the outbound queue, the oldest for %s; altmail queue list shows the replies", waiting, s.Oldest.Round(time.Minute)))
	}
	return out
}
