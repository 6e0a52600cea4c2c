package provision

import (
	"context"
	"errors"
	"slices"
	"strings"
	"unicode"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// requester is who asks for a new address.
type requester int

const (
	asUser requester = iota
	asToken
	asStranger // somebody who signs up
	asImport   // the operator, with a list that others have written
	asOperator // the operator, who overrides the rule
)

// isOperator reports whether the requester is the operator, with or without a list.
func (c requester) isOperator() bool { return c == asImport || c == asOperator }

func chooseRequester(operator bool) requester {
	if operator {
		return asOperator
	}
	return asToken
}

// addressRequest asks for an address.
type addressRequest struct {
	by      requester
	address string             // valid, and as the requester wrote it
	account lookup.AccountInfo // zero for a new account
	// isReceived is set for the address of an account that moves in from another server. Its
	// correspondents know it, so it need not pass as a typed one.
	isReceived bool
}

// objection is a reason to keep an address from a requester.
type objection struct {
	name   string // for the log and the audit log
	kind   error  // of the refusal
	reason string // for the operator; it follows the address
}

var (
	unusualName  = &objection{"unusual-name", mailstore.ErrBadName, "has characters that may pass for others"}
	reservedName = &objection{"reserved-name", mailstore.ErrNotPermitted,
		"is a reserved name: others, such as certificate authorities, may take its owner for the owner of the domain"}
	providerName = &objection{"provider-name", mailstore.ErrNotPermitted,
		"is a reserved name: users may take its owner for the provider"}
	closedDomain = &objection{"closed-domain", mailstore.ErrNotPermitted, "is in a domain that is not open to the requester"}
	movingDomain = &objection{"moving-domain", mailstore.ErrNotPermitted, "may be in use at the domain's other server"}
	caughtDomain = &objection{"catch-all", mailstore.ErrNotPermitted,
		"takes mail from the account that has the domain's catch-all"}
	takenLogin = &objection{"login", mailstore.ErrExists,
		"keeps another account from logging in with that name without a domain"}
)

// objectToLookAlike names the other account, so that the operator can judge the likeness.
func objectToLookAlike(account string) *objection {
	return &objection{"look-alike", mailstore.ErrExists,
		"looks like an address of another account (" + account + "), or is a subaddress of one"}
}

// ErrObjection means that the rule keeps an imported address out, unless the operator overrides it.
var ErrObjection = errors.New("the rule for addresses objects")

var errUnusualName = mailstore.NewError(mailstore.ErrBadName,
	"the part before the @ may have only the letters a to z and digits, with single dots, "+
		"hyphens or underscores between them")

const unavailable = "this address is not available"

// checkRequest is the one rule for who may get an address (H29). Every call that gives out an address
// passes it, with the directory up to date. The operator gets a note in place of an objection, and
// the audit record names it. Users, strangers and tokens do not learn the reason of a refusal. In a
// customer's own domain it refuses everybody: there AddDomainAddress gives out all addresses.
//
// Apply decides again whether the address is free and, unless the requester is the operator,
// whether its domain has a look-alike.
func (s *Addresses) checkRequest(ctx context.Context, c addressRequest) (notes []string, err error) {
	if err := c.checkSyntax(); err != nil {
		return nil, err
	}
	hidden, err := s.Directory.isHidden(ctx, c.address)
	if err != nil {
		return nil, err
	}
	if hidden { // the answer must be the same for its owner as for others
		return nil, errUnavailable
	}
	if err := s.refuseOwnedDomain(c); err != nil {
		return nil, err
	}
	if err := s.explainTaken(c.address, c.account.ID, c.by.isOperator()); err != nil {
		return nil, err
	}
	if !c.by.isOperator() && s.Settings.SyncPolicy != nil { // another node may just have reserved the name
		if err := s.Settings.SyncPolicy(ctx); err != nil {
			return nil, err
		}
	}
	objections, err := s.listObjections(ctx, c)
	if err != nil {
		return nil, err
	}
	if len(objections) == 0 {
		return nil, nil
	}
	first := objections[0]
	switch {
	case c.by == asOperator:
		for _, o := range objections {
			audit.AddDetail(ctx, "override="+o.name)
			notes = append(notes, "! "+c.address+" "+o.reason)
		}
		return notes, nil
	case c.by == asImport:
		var reasons []string
		for _, o := range objections {
			reasons = append(reasons, o.reason)
		}
		return nil, mailstore.NewError(ErrObjection, "%s %s", c.address, strings.Join(reasons, "; it also "))
	case first == unusualName:
		return nil, errUnusualName
	case c.by == asToken:
		s.Log.Info("refused an address to an API token", "rule", first.name)
	}
	return nil, mailstore.NewError(first.kind, unavailable)
}

// checkSyntax applies the strict parser's rule to the local part. The domain is one of the cluster's,
// which need not be a name of the Internet.
func (c addressRequest) checkSyntax() error {
	local, _, _ := address.Split(c.address)
	if c.isReceived || address.IsPlainLocalPart(local) {
		return nil
	}
	if !c.by.isOperator() {
		return errUnusualName
	}
	return mailstore.NewNameError(c.address, errors.New("the part before the @ would need quotes, or has an invisible character"))
}

// listObjections returns all that speaks against a request.
func (s *Addresses) listObjections(ctx context.Context, c addressRequest) ([]*objection, error) {
	domain := address.FindDomain(c.address)
	names, err := s.readProviderNames()
	if err != nil {
		return nil, err
	}
	caught, err := s.isCaughtByOther(domain, c.account.ID)
	if err != nil {
		return nil, err
	}
	similar, err := s.findLookAlike(c, names.domains)
	if err != nil {
		return nil, err
	}
	othersLogin, err := s.isOthersLogin(c)
	if err != nil {
		return nil, err
	}
	isMoving, err := s.Lookup.IsMoving(domain)
	if err != nil {
		return nil, err
	}

	var out []*objection
	if isUnusual(c) {
		out = append(out, unusualName)
	}
	if s.Settings.ReadPolicy().isReserved(c.address) {
		out = append(out, reservedName)
	} else if names.includesAddress(c.address) {
		out = append(out, providerName)
	}
	if !c.by.isOperator() && !slices.Contains(s.listOpenDomains(ctx, c, names.domains), domain) {
		out = append(out, closedDomain)
	}
	if isMoving && !c.by.isOperator() {
		out = append(out, movingDomain)
	}
	if caught {
		out = append(out, caughtDomain)
	}
	if similar != "" {
		out = append(out, objectToLookAlike(similar))
	}
	if othersLogin {
		out = append(out, takenLogin)
	}
	return out, nil
}

// isUnusual reports whether a name has characters that the requester may not use. The operator's
// names need only a skeleton in ASCII, without which their look-alikes cannot be found.
func isUnusual(c addressRequest) bool {
	local, _, _ := address.Split(c.address)
	if !c.by.isOperator() {
		return !plainName.MatchString(local)
	}
	return strings.ContainsFunc(lookup.FoldName(local), func(r rune) bool { return r > unicode.MaxASCII })
}

// listPublicDomains returns the domains that the provider's customers share: its own, and those
// for aliases. Without provider.domain, its own is that of the default postmaster.
func (s *Addresses) listPublicDomains() ([]string, error) {
	own := s.Domains.DescribeProvider().Domain
	if own == "" {
		postmaster, err := s.Lookup.Postmaster()
		if errors.Is(err, mailstore.ErrNoAddress) {
			return s.Settings.ReadPolicy().AliasDomains, nil
		}
		if err != nil {
			return nil, err
		}
		own = address.FindDomain(postmaster.Address)
	}
	return append([]string{own}, s.Settings.ReadPolicy().AliasDomains...), nil
}

// listOpenDomains returns the domains in which a user or a token may ask for an address. Any other
// domain may be a customer's.
func (s *Addresses) listOpenDomains(ctx context.Context, c addressRequest, public []string) []string {
	if c.by == asUser {
		return s.listUserDomains(c.account)
	}
	if t, _ := ctx.Value(tokenKey{}).(tokenLimits); len(t.domains) > 0 {
		return t.domains
	}
	if c.account.ID == 0 {
		return public
	}
	return append(s.listUserDomains(c.account), public...)
}

// listUserDomains returns the domain of an account's main address, and those for aliases.
func (s *Addresses) listUserDomains(i lookup.AccountInfo) []string {
	return append([]string{address.FindDomain(i.Addresses[0])}, s.Settings.ReadPolicy().AliasDomains...)
}

// selectOfferedDomains returns, once each, those domains in which unknown names are free for an account,
// or with 0 for a new one.
func (s *Addresses) selectOfferedDomains(domains []string, id mailstore.AccountID) (offered []string, err error) {
	for _, domain := range domains {
		served, err := s.Lookup.IsOperatorDomain(domain)
		if err != nil {
			return nil, err
		}
		isMoving, err := s.Lookup.IsMoving(domain)
		if err != nil {
			return nil, err
		}
		caught, err := s.isCaughtByOther(domain, id)
		if err != nil {
			return nil, err
		}
		if served && !isMoving && !caught && !slices.Contains(offered, domain) {
			offered = append(offered, domain)
		}
	}
	return offered, nil
}

// isCaughtByOther reports whether another account than id has a domain's catch-all.
func (s *Addresses) isCaughtByOther(domain string, id mailstore.AccountID) (bool, error) {
	catcher, err := s.Lookup.AccountByAddress(lookup.CatchAll + "@" + domain)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return catcher.ID != id, nil
}

// findLookAlike names another account that has an address for which a reader may take this one, or
// returns "". The public domains count as one. For a token every private alias is another
// account's, or the answer would show whose it is.
func (s *Addresses) findLookAlike(c addressRequest, public []string) (string, error) {
	local, _, _ := address.Split(c.address)
	domains := []string{address.FindDomain(c.address)}
	if slices.Contains(public, domains[0]) && local != lookup.CatchAll {
		domains = public
	}
	for _, domain := range domains {
		group, err := s.Lookup.FindSimilarGroup(local + "@" + domain)
		if err != nil || group.Address != "" {
			return group.Address, err
		}
		all, err := s.Lookup.ListLookAlikes(local + "@" + domain)
		if err != nil {
			return "", err
		}
		for _, similar := range all {
			if similar.Account != c.account.ID || (similar.Private && c.by == asToken) {
				return s.Lookup.NameAccount(similar.Account), nil
			}
		}
	}
	return "", nil
}

// isOthersLogin reports whether a request ends another account's login by the local part alone. With
// provider.domain, each domain has its own names, so that is only worth a note to the operator.
func (s *Addresses) isOthersLogin(c addressRequest) (bool, error) {
	local, _, _ := address.Split(c.address)
	owner, err := s.Lookup.FindLoginOwner(local)
	if err != nil || owner == 0 || owner == c.account.ID {
		return false, err
	}
	provider := s.Domains.DescribeProvider().Domain
	if provider == "" {
		return true, nil
	}
	if c.by != asOperator {
		return false, nil
	}
	meant, err := s.Lookup.LoginAddress(local)
	if err != nil {
		return false, err
	}
	return address.FindDomain(meant) != provider, nil
}
