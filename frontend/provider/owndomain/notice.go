package owndomain

// This file tells users about the faults of their domains, and ends the claims whose time is up.

import (
	"context"
	"fmt"
	"time"

	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore/lookup"
)

// These are the values of lookup.DomainClaim.Told. They are frozen.
const (
	faultLost     = "lost"
	faultProof    = "proof"
	faultDisputed = "disputed"
	faultServers  = "servers"
	faultMX       = "mx"
	faultRecords  = "records"
)

const (
	// faultDelay is how long a fault must last before it is mailed, so that the user can finish an edit.
	faultDelay = 30 * time.Minute
	// noticeGap is the least time between two such mails. Neither applies to the loss of a proof.
	noticeGap = 24 * time.Hour
)

// notices has the subject and the text for each fault. Both take the domain's name. They quote
// nothing from DNS, because the provider signs them.
var notices = map[string]struct{ subject, text string }{
	faultLost: {"the domain %s was removed",
		"The domain %s and its addresses were removed from your\n" +
			"account, because DNS no longer shows that it is yours. The mail that you\n" +
			"have received is still there. You can add the domain again.\n"},
	faultProof: {"you cannot send from %s",
		"The TXT record that shows that %s is yours is gone from DNS.\n" +
			"Until it is back, you cannot send from that domain.\n"},
	faultDisputed: {"mail for %s is stopped",
		"The TXT record that shows that %s is yours has another value\n" +
			"now. Until yours is back, you cannot send from that domain, and we ask\n" +
			"senders to try again later. They give up after a few days.\n"},
	faultServers: {"the name servers of %s do not answer",
		"We get no answer from the name servers of %s, so others may\n" +
			"be unable to write to you. Ask the company that hosts its DNS.\n"},
	faultMX: {"mail for %s no longer comes here",
		"The MX records of %s no longer name our server, so its mail\n" +
			"does not come here. If you have moved the domain, all is well.\n"},
	faultRecords: {"DNS records of %s are wrong",
		"Some DNS records of %s are missing or wrong. Others may\n" +
			"therefore refuse your mail, or take it for junk.\n"},
}

// findFault returns what the user must learn about a domain, or "". A domain that has never been here
// is still being set up.
func findFault(d Domain, claim lookup.DomainClaim) string {
	switch {
	case d.State == Pending && claim.WasOwned:
		return faultLost
	case d.Disputed:
		return faultDisputed
	case d.State == Lapsed:
		return faultProof
	case d.State == Pending || !claim.WasHere:
		return ""
	case d.State == Elsewhere:
		return faultMX
	case claim.Obstacle != "":
		return faultServers
	case d.Faults > 0:
		return faultRecords
	}
	return ""
}

// actOnResult mails a fault that has lasted for age, and removes a claim or a domain that has waited too
// long for its proof.
func (s Service) actOnResult(ctx context.Context, key claimKey, d Domain, claim lookup.DomainClaim, age time.Duration) error {
	now, _ := s.Settings.ReadClock()
	fault := findFault(d, claim)
	isOverdue := !d.Removal.IsZero() && now.After(d.Removal)
	switch {
	case fault == faultLost:
		if err := s.mailFault(ctx, key, fault, time.Time{}); err != nil {
			return err
		}
		return s.dropPendingClaim(ctx, key)
	case d.State == Pending && isOverdue:
		return s.dropPendingClaim(ctx, key)
	case d.State == Lapsed && isOverdue && claim.Obstacle != domain.ErrNameServers.Error():
		return s.revokeDomain(ctx, key, "no-proof")
	case d.State == Lapsed && (fault != claim.Told || claim.Waiting.IsZero()):
		return s.announceRemoval(ctx, key, fault, claim.Waiting)
	case fault == claim.Told:
		return nil
	case fault == "":
		return s.changeClaim(ctx, key.account, key.name, func(claim *lookup.DomainClaim) { claim.Told = "" })
	case age < faultDelay || now.Sub(claim.ToldAt) < noticeGap:
		return nil
	}
	if err := s.mailFault(ctx, key, fault, time.Time{}); err != nil {
		return err
	}
	return s.changeClaim(ctx, key.account, key.name, func(claim *lookup.DomainClaim) {
		claim.Told = fault
		claim.ToldAt = now
	})
}

// dropPendingClaim removes a claim, unless a check at another node has just proved it.
func (s Service) dropPendingClaim(ctx context.Context, key claimKey) error {
	return s.changeClaims(ctx, key.account, func(claims lookup.DomainClaims) error {
		owner, err := s.Lookup.FindDomainOwner(key.name)
		if owner != key.account {
			delete(claims, key.name)
		}
		return err
	})
}

// announceRemoval mails that a proof is gone. Only then does the wait begin, unless it has begun already.
func (s Service) announceRemoval(ctx context.Context, key claimKey, fault string, waiting time.Time) error {
	if waiting.IsZero() {
		waiting = s.Settings.FindWaitStart()
	}
	if err := s.mailFault(ctx, key, fault, waiting.Add(ProofWait)); err != nil {
		return err
	}
	return s.changeClaim(ctx, key.account, key.name, func(claim *lookup.DomainClaim) {
		claim.Told = fault
		claim.Waiting = waiting
	})
}

// mailFault sends the notice for a fault, unless the account is closed. removal may be zero.
func (s Service) mailFault(ctx context.Context, key claimKey, fault string, removal time.Time) error {
	info, err := s.Lookup.AccountByID(key.account)
	if err != nil || info.Step == lookup.StepClosed {
		return err
	}
	a, err := s.Lookup.Open(ctx, key.account)
	if err != nil {
		return err
	}
	shown := decodeDomain(key.name)
	text := fmt.Sprintf(notices[fault].text, shown)
	if !removal.IsZero() {
		text += "\nWithout the record, the domain and its addresses are removed on " + removal.Format(time.DateOnly) + ".\n"
	}
	if page := s.Settings.ReadPolicy().Page; page != "" {
		text += "\nYour domains and their records: " + page + "domains\n"
	}
	now, _ := s.Settings.ReadClock()
	op := provision.DeriveOp(fmt.Sprintln("domain", key.account, key.name, fault, now.Format(time.DateOnly)))
	return s.Notifier.DeliverAdvice(ctx, op, a, "Your mail account: "+fmt.Sprintf(notices[fault].subject, shown), text)
}
