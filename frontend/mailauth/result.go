// Package mailauth authenticates mail from other servers by SPF (RFC 7208), DKIM (RFC 6376),
// DMARC (RFC 9989) and reverse DNS. It states facts and refuses no mail.
package mailauth

import (
	"crypto"
	"net/netip"
)

// Status is the result of one check, in the words of RFC 8601 section 2.7. The empty
// Status means that the check did not run.
type Status string

// The results of checks.
const (
	None      Status = "none" // the domain publishes nothing
	Pass      Status = "pass"
	Fail      Status = "fail"
	SoftFail  Status = "softfail"
	Neutral   Status = "neutral"
	TempError Status = "temperror" // DNS failed or was too slow: neither pass nor fail
	PermError Status = "permerror"
	Ignored   Status = "policy" // a signature that counts as absent
)

// Action is the treatment that a domain requests for mail that fails DMARC.
type Action string

// The values of a DMARC record's p tag.
const (
	Deliver    Action = "none"
	Quarantine Action = "quarantine"
	Reject     Action = "reject"
)

// Result holds the checks of one message. The zero Result means that no check ran.
// All domains are in lower-case ASCII form.
type Result struct {
	// From is the domain of the From field. For a field that is no valid mailbox list, it
	// is the domain whose policy fails the message, or empty; nothing is authenticated then.
	From string
	// BadFrom reports that the header has no From field, several, or one with several
	// domains. Mail clients may then show an author that DMARC did not check. No other
	// check runs on such a message.
	BadFrom bool
	// Deferred reports that this node could not send all DNS queries. There is no verdict then, and
	// the message must get a temporary refusal.
	Deferred bool
	// Client is the address of the sending server.
	Client netip.Addr

	SPF        SPF
	DKIM       []Signature // in header order; empty for unsigned mail
	DMARC      DMARC
	ReverseDNS ReverseDNS

	// Authenticated reports that SPF or DKIM passed for a domain that is aligned with
	// From. It can be true for a domain without a DMARC record.
	Authenticated bool

	report bool // the message is itself a DMARC or TLS report
}

// SPF is the result for the envelope sender's domain.
type SPF struct {
	Status Status
	Domain string
	Helo   bool // Domain is the client's name, because the sender is null
}

// Signature is the result for one DKIM-Signature field.
type Signature struct {
	Status           Status
	Domain, Selector string
	Identity         string // the domain of the i tag
	Prefix           string // the first bytes of the b tag (RFC 6008)
	Reason           string // why Status is not Pass

	key     crypto.PublicKey // that verified it
	signed  []string         // the names in h=, if it passed
	aligned bool             // it authenticates the From domain
}

// DMARC is the result for the domain of the From field.
type DMARC struct {
	Status Status
	// Disposition is empty unless Status is Fail. It is the domain's request for this
	// message, one step lower if the domain is testing. Reject alone is no reason to
	// refuse mail, because mailing lists break signatures (RFC 9989 section 7.4).
	Disposition Action
	// Enforced reports that the domain asks for quarantine or reject if mail fails, whatever
	// the Status of this message. It is false for a malformed From field.
	Enforced bool
	// Record is the policy that covers the From domain, or nil.
	Record *Record
	// SPFAligned and DKIMAligned report which checks authenticated the From domain.
	SPFAligned, DKIMAligned bool
}

// ReverseDNS is the iprev check of RFC 8601 section 3. Its Status is PermError for an
// address without a PTR record, and Fail if no name resolves back to the address.
type ReverseDNS struct {
	Status Status
	Name   string // the confirmed name, if Status is Pass
}
