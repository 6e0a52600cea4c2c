package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore/lookup"
)

// firstKeys generates DKIM keys if a domain has none. Handlers call it before their
// timeout starts, because the search for RSA primes can take seconds on a busy node.
func (s *Server) firstKeys(domain string) (*sign.Pair, error) {
	if s.c.NewDKIM == nil {
		return nil, nil
	}
	if old, err := s.c.Lookup.DomainKeys(domain); err != nil || len(old) > 0 {
		return nil, err
	}
	return s.c.NewDKIM(time.Now())
}

// keysForAddress is firstKeys for the domain of an address, if that domain is new.
func (s *Server) keysForAddress(address string) (*sign.Pair, error) {
	_, name, _ := lookup.SplitAddress(address)
	domain, err := lookup.CleanDomain(name)
	if err != nil {
		return nil, nil // withDomain reports a malformed address
	}
	if known, err := s.c.Lookup.LocalDomain(domain); err != nil || known {
		return nil, err
	}
	return s.firstKeys(domain)
}

// domainKeys is the current state of a domain's DKIM keys.
type domainKeys struct {
	*sign.KeySet
	domain  string
	encoded []byte
}

// readKeys returns the keys of a domain of this cluster. Its errors are ready for the client.
func (s *Server) readKeys(ctx context.Context, name string) (k domainKeys, err error) {
	if k.domain, err = lookup.CleanDomain(name); err != nil {
		return k, invalidName(name, err)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.c.Lookup.SyncDirectory(ctx); err != nil {
		return k, fail(err)
	}
	if known, err := s.c.Lookup.LocalDomain(k.domain); err != nil {
		return k, fail(err)
	} else if !known {
		return k, unknownDomain(k.domain)
	}
	if k.encoded, err = s.c.Lookup.DomainKeys(k.domain); err == nil {
		k.KeySet, err = sign.ParseKeySet(k.encoded)
	}
	return k, fail(err)
}

// writeKeys stores k, unless the keys have changed since readKeys.
func (s *Server) writeKeys(ctx context.Context, k domainKeys) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	changed := false
	err := s.c.Commit.ChangeDomainKeys(ctx, k.domain, func(old []byte) ([]byte, error) {
		if changed = !bytes.Equal(old, k.encoded); changed {
			return old, nil
		}
		return k.Encode()
	})
	if err == nil && changed {
		return connect.NewError(connect.CodeAborted, fmt.Errorf("another command changed the keys; see altmail domain dns %s", k.domain))
	}
	return fail(err)
}

// RotateDKIM takes the next step of a key rotation: it creates keys, or activates the
// waiting ones if DNS shows them. Each step is one change of the directory.
func (s *Server) RotateDKIM(ctx context.Context, r *connect.Request[adminpb.RotateDKIMRequest]) (*connect.Response[adminpb.DomainRecordsResponse], error) {
	k, err := s.readKeys(ctx, r.Msg.Domain)
	if err != nil {
		return nil, err
	}
	var out zone
	if k.Next == nil || r.Msg.Restart {
		if s.c.NewDKIM == nil {
			return nil, connect.NewError(connect.CodeUnimplemented, errors.New("this node creates no DKIM keys"))
		}
		if k.Next, err = s.c.NewDKIM(time.Now()); err != nil {
			return nil, fail(err)
		}
		out.pair(k.domain, k.Next, nextComment)
		out.note("publish these records beside the existing ones, then run: altmail domain dkim rotate %s", k.domain)
	} else {
		if err := s.published(ctx, k.Next.Records(k.domain)); err != nil {
			return nil, connect.NewError(connect.CodeAborted, fmt.Errorf("%w; the new keys do not sign yet. Publish the records of altmail domain dns %s, then try again", err, k.domain))
		}
		k.Activate(time.Now())
		out.keys(k)
		out.note("the new keys now sign the mail of %s", k.domain)
	}
	if err := s.writeKeys(ctx, k); err != nil {
		return nil, err
	}
	return connect.NewResponse(&out.DomainRecordsResponse), nil
}

// published returns an error unless DNS shows all the records.
func (s *Server) published(ctx context.Context, records []sign.Record) error {
	resolver, err := s.c.Resolver()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for _, r := range records {
		switch txt, _, err := resolver.TXT(ctx, r.Name); {
		case err != nil && !errors.Is(err, dns.ErrNoDomain):
			return fmt.Errorf("could not look up %s: %w", r.Name, err)
		case len(txt) == 0:
			return fmt.Errorf("DNS does not show %s", r.Name)
		case !r.Matches(txt):
			return fmt.Errorf("%s must have exactly one TXT record, with the printed value", r.Name)
		}
	}
	return nil
}
