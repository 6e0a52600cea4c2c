package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// AddDomain makes the cluster accept mail for a domain. Adding it twice is no error.
func (s *Server) AddDomain(ctx context.Context, r *connect.Request[adminpb.DomainRequest]) (*connect.Response[adminpb.Notes], error) {
	domain, err := lookup.CleanDomain(r.Msg.Domain)
	if err != nil {
		return nil, invalidName(r.Msg.Domain, err)
	}
	keys, err := s.firstKeys(domain)
	if err != nil {
		return nil, fail(err)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.addDomain(ctx, domain, keys); err != nil {
		return nil, fail(err)
	}
	return notes("mail for "+domain+" is now accepted here", s.postmasterNote(domain), recordsNote(domain)), nil
}

// addDomain adds a domain and gives it keys, if it has none. A repeated call completes an
// interrupted one.
func (s *Server) addDomain(ctx context.Context, domain string, keys *sign.Pair) error {
	if err := s.c.Commit.AddDomain(ctx, domain); err != nil || keys == nil {
		return err
	}
	err := s.c.Commit.ChangeDomainKeys(ctx, domain, func(old []byte) ([]byte, error) {
		if len(old) > 0 {
			return old, nil
		}
		return (&sign.KeySet{Active: keys}).Encode()
	})
	if err != nil {
		return fmt.Errorf("%w; the domain may lack DKIM keys, so run: altmail domain add %s", err, domain)
	}
	return nil
}

func recordsNote(domain string) string {
	return "to see the DNS records to publish, run: altmail domain dns " + domain
}

// ListDomains lists the domains by name.
func (s *Server) ListDomains(ctx context.Context, _ *connect.Request[adminpb.ListDomainsRequest]) (*connect.Response[adminpb.ListDomainsResponse], error) {
	counts, err := s.domains(ctx)
	if err != nil {
		return nil, fail(err)
	}
	out := &adminpb.ListDomainsResponse{}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		d := &adminpb.ListDomainsResponse_Domain{Name: name, Addresses: uint32(counts[name])}
		for local, field := range map[string]*string{"postmaster": &d.Postmaster, "abuse": &d.Abuse, lookup.CatchAll: &d.CatchAll} {
			if *field, err = s.receiver(local, name); err != nil {
				return nil, fail(err)
			}
		}
		out.Domains = append(out.Domains, d)
	}
	return connect.NewResponse(out), nil
}

// RemoveDomain removes a domain that has no addresses.
func (s *Server) RemoveDomain(ctx context.Context, r *connect.Request[adminpb.DomainRequest]) (*connect.Response[adminpb.Notes], error) {
	domain, err := lookup.CleanDomain(r.Msg.Domain)
	if err != nil {
		return nil, invalidName(r.Msg.Domain, err)
	}
	counts, err := s.domains(ctx)
	switch n, ok := counts[domain]; {
	case err != nil:
		return nil, fail(err)
	case !ok:
		return nil, unknownDomain(domain)
	case n > 0:
		return nil, connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf("%s still has addresses (%d): remove them or close their accounts first; see altmail account list", domain, n))
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.c.Commit.RemoveDomain(ctx, domain); err != nil {
		return nil, fail(err)
	}
	return notes("mail for " + domain + " is no longer accepted here"), nil
}

// SetPostmaster chooses the default postmaster.
func (s *Server) SetPostmaster(ctx context.Context, r *connect.Request[adminpb.SetPostmasterRequest]) (*connect.Response[adminpb.Notes], error) {
	if err := s.change(ctx, r.Msg.Account, s.c.Commit.SetPostmaster); err != nil {
		return nil, err
	}
	return notes(r.Msg.Account + " now receives the postmaster and abuse mail of every domain without its own postmaster or catch-all"), nil
}

func notes(lines ...string) *connect.Response[adminpb.Notes] {
	return connect.NewResponse(&adminpb.Notes{Notes: lines})
}

// domains returns the current number of addresses in each domain.
func (s *Server) domains(ctx context.Context) (map[string]int, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.c.Lookup.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	return s.c.Lookup.Domains()
}

// receiver returns the main address of the account that receives mail for an
// address, or "" if such mail is refused.
func (s *Server) receiver(local, domain string) (string, error) {
	i, err := s.c.Lookup.AccountByAddress(local + "@" + domain)
	if errors.Is(err, mailstore.ErrNoAddress) {
		var t lookup.Target
		if t, err = s.c.Lookup.Fallback(local, domain); errors.Is(err, mailstore.ErrNoAddress) {
			return "", nil
		} else if err == nil {
			i, err = s.c.Lookup.AccountByID(t.Account)
		}
	}
	if err != nil || len(i.Addresses) == 0 {
		return "", err
	}
	return i.Addresses[0], nil
}

// postmasterNote says where a domain's postmaster mail goes.
func (s *Server) postmasterNote(domain string) string {
	switch to, err := s.receiver("postmaster", domain); {
	case err != nil:
		return fmt.Sprintf("could not look up postmaster@%s: %v", domain, err)
	case to == "":
		return fmt.Sprintf("no account receives postmaster@%s yet; choose one with: altmail domain postmaster ADDRESS", domain)
	default:
		return fmt.Sprintf("mail for postmaster@%s goes to %s; see altmail domain list", domain, to)
	}
}

// withDomain runs add, which creates an address, after creating the address's domain
// if that is new. keys is the result of keysForAddress. A new domain is reported in the
// notes, or in the error.
func (s *Server) withDomain(ctx context.Context, address string, keys *sign.Pair, add func() error) (notes []string, err error) {
	local, domain, ok := lookup.SplitAddress(address)
	if !ok {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("an account needs a whole address, like anna@example.org"))
	}
	if _, _, err := lookup.CleanAddress(local, domain); err != nil {
		return nil, invalidName(address, err)
	}
	if local != lookup.CatchAll && strings.Contains(local, lookup.CatchAll) {
		return nil, invalidName(address, errors.New("the only pattern is *@DOMAIN"))
	}
	known, err := s.c.Lookup.HasDomain(ctx, domain)
	if err == nil && !known {
		err = s.addDomain(audit.Step(ctx, "domain add", domain), domain, keys)
	}
	if err != nil {
		return nil, fail(err)
	}
	if err = add(); errors.Is(err, mailstore.ErrExists) {
		if owner, lerr := s.receiver(local, domain); lerr == nil && owner != "" {
			err = reworded{err, fmt.Sprintf("%s belongs to the account %s already", address, owner)}
		}
	}
	if known {
		return nil, fail(err)
	}
	created := domain + " is a new domain: mail for it is now accepted here"
	if err != nil {
		return nil, fail(fmt.Errorf("%w; %s", err, created))
	}
	return []string{created, s.postmasterNote(domain), recordsNote(domain)}, nil
}

func unknownDomain(domain string) error {
	return connect.NewError(connect.CodeNotFound, fmt.Errorf("%s is not a domain of this cluster; see altmail domain list", domain))
}

// invalidName returns the error for a malformed address or domain.
func invalidName(name string, err error) error {
	why := strings.TrimPrefix(err.Error(), mailstore.ErrNoAddress.Error()+": ")
	return connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("%q is not valid: %s", name, why))
}

// reworded replaces the text of an error and keeps its kind.
type reworded struct {
	err  error
	text string
}

func (e reworded) Error() string { return e.text }
func (e reworded) Unwrap() error { return e.err }
