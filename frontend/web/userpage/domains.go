package userpage

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/provider/owndomain"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// domainCheckCost is for how many requests a check of DNS counts. It bounds the lookups that a user can cause.
const domainCheckCost = 10

func (q *request) useDomains() owndomain.Service { return owndomain.Service{Rules: q.Provision} }

// domainsView is the list of a user's domains, or one of them.
type domainsView struct {
	All               []owndomain.Domain
	Limit             int
	IsRecoveryUseless bool

	One                     *owndomain.Domain
	Proof, Needed, Optional []recordView
	Addresses               []string // without the catch-all
	HasCatchAll             bool
}

// recordView is a DNS record as the forms of DNS hosters ask for it.
type recordView struct {
	owndomain.Record
	Host     string // relative to the domain
	Priority string // of an MX record, whose Value then has only the host
	Advice   string
}

func describeRecords(domain string, records ...owndomain.Record) (views []recordView) {
	for _, r := range records {
		view := recordView{Record: r, Host: cmp.Or(strings.TrimSuffix(strings.TrimSuffix(r.Name, domain), "."), "@")}
		switch {
		case r.Type == "MX":
			view.Priority, view.Value, _ = strings.Cut(r.Value, " ")
			view.Advice = "This brings your mail here. Remove all other MX records."
		case strings.HasPrefix(r.Value, "v=spf1"):
			view.Advice = "If you have a record with v=spf1, add only the part with include to it."
		case strings.HasPrefix(r.Value, "v=DMARC1"):
			view.Advice = "If you have this record with another value, keep yours."
		}
		views = append(views, view)
	}
	return views
}

func isCatchAll(address string) bool { return strings.HasPrefix(address, lookup.CatchAll+"@") }

func loadDomains(q *request) (_ any, err error) {
	var v domainsView
	id := q.User.Account.ID()
	v.All, err = q.useDomains().ListDomains(q.ctx, id)
	if err != nil {
		return nil, err
	}
	v.Limit, err = q.useDomains().ReadLimit(q.ctx, id)
	if err != nil {
		return nil, err
	}
	v.IsRecoveryUseless, err = q.Access.HasUselessRecoveryAddress(q.ctx, q.User)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(v.All, func(d owndomain.Domain) bool { return d.Name == q.r.FormValue("name") })
	if i < 0 {
		return v, nil
	}
	d := v.All[i]
	v.One = &d
	v.Proof = describeRecords(d.Name, d.Proof)
	v.Needed = describeRecords(d.Name, d.Needed...)
	v.Optional = describeRecords(d.Name, d.Optional...)
	for _, address := range d.Addresses {
		if isCatchAll(address) {
			v.HasCatchAll = true
		} else {
			v.Addresses = append(v.Addresses, address)
		}
	}
	return v, nil
}

func addDomain(q *request) (err error) {
	q.itemName, err = q.useDomains().AddClaim(q.ctx, q.User.Account.ID(), q.readField("domain"))
	q.Notice = "The domain is in your list."
	return err
}

func checkDomain(q *request) error {
	id := q.User.Account.ID()
	if err := q.chargeRequests(id, domainCheckCost); err != nil {
		return err
	}
	d, err := q.useDomains().CheckClaim(q.ctx, id, q.readField("name"))
	if err != nil {
		return err
	}
	q.itemName = d.Name
	switch {
	case d.Proof.Problem != "":
		q.Warning = "We could not verify the domain: " + d.Proof.Problem + "."
	case d.Faults > 0:
		q.Warning = fmt.Sprintf("The domain is verified. Records still to add or repair: %d.", d.Faults)
	case len(d.Addresses) == 0:
		q.Warning = "All needed records are right, but mail is refused until you add an address."
	default:
		q.Notice = "All needed records are right."
	}
	return nil
}

func addDomainAddress(q *request) error {
	id := q.User.Account.ID()
	q.itemName = q.readField("name")
	addr := q.readField("local")
	if !strings.Contains(addr, "@") {
		addr += "@" + q.itemName
	}
	if err := q.Provision.Addresses.AddDomainAddress(q.ctx, id, addr); err != nil {
		return err
	}
	settings, err := q.Provision.Lookup.ReadDomainSettings(address.FindDomain(addr))
	if err != nil {
		return err
	}
	done := "The address is added."
	if isCatchAll(addr) {
		done = "The catch-all is on."
	}
	if settings.Location == lookup.Elsewhere {
		q.Warning = done + " Its mail comes here once the MX record is right."
		return nil
	}
	q.Notice = done
	return nil
}

func removeDomainAddress(q *request) error {
	q.itemName = q.readField("name")
	address := q.readField("address")
	q.Notice = "The address is removed."
	if isCatchAll(address) {
		q.Notice = "The catch-all is off."
	}
	return q.Provision.Addresses.RemoveDomainAddress(q.ctx, q.User.Account.ID(), address)
}

func removeDomain(q *request) error {
	return q.useDomains().RemoveClaim(q.ctx, q.User.Account.ID(), q.readField("name"))
}
