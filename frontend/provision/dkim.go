package provision

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// generateFirstKeys generates DKIM keys if a domain has none. Callers do so before their
// timeout starts, because the search for RSA primes can take seconds on a busy node.
func (s *Service) generateFirstKeys(domain string) (*sign.Pair, error) {
	if s.NewDKIM == nil {
		return nil, nil
	}
	if old, err := s.Lookup.DomainKeys(domain); err != nil || len(old) > 0 {
		return nil, err
	}
	return s.NewDKIM(time.Now())
}

// generateKeysForAddress is generateFirstKeys for the domain of an address, if that
// domain is new.
func (s *Service) generateKeysForAddress(address string) (*sign.Pair, error) {
	_, name, _ := lookup.SplitAddress(address)
	domain, err := lookup.CleanDomain(name)
	if err != nil {
		return nil, nil // withDomain reports a malformed address
	}
	if known, err := s.Lookup.LocalDomain(domain); err != nil || known {
		return nil, err
	}
	return s.generateFirstKeys(domain)
}

// domainKeys is the current state of a domain's DKIM keys.
type domainKeys struct {
	*sign.KeySet
	domain  string
	encoded []byte
}

// readKeys returns the keys of a domain of this cluster.
func (s *Service) readKeys(ctx context.Context, name string) (k domainKeys, err error) {
	if k.domain, err = CleanDomain(name); err != nil {
		return k, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return k, err
	}
	if known, err := s.Lookup.LocalDomain(k.domain); err != nil {
		return k, err
	} else if !known {
		return k, unknownDomain(k.domain)
	}
	if k.encoded, err = s.Lookup.DomainKeys(k.domain); err == nil {
		k.KeySet, err = sign.ParseKeySet(k.encoded)
	}
	return k, err
}

// writeKeys stores k, unless the keys have changed since readKeys.
func (s *Service) writeKeys(ctx context.Context, k domainKeys) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	changed := false
	err := s.Commit.ChangeDomainKeys(ctx, k.domain, func(old []byte) ([]byte, error) {
		if changed = !bytes.Equal(old, k.encoded); changed {
			return old, nil
		}
		return k.Encode()
	})
	if err == nil && changed {
		return newError(mailstore.ErrConflict, "another command changed the keys; see altmail domain dns %s", k.domain)
	}
	return err
}

// RotateDKIM takes the next step of a key rotation: it creates keys, or activates the
// waiting ones if DNS shows them. With restart, it replaces waiting keys. Each step is
// one change of the directory.
func (s *Service) RotateDKIM(ctx context.Context, domain string, restart bool) (*Zone, error) {
	k, err := s.readKeys(ctx, domain)
	if err != nil {
		return nil, err
	}
	var out Zone
	if k.Next == nil || restart {
		if s.NewDKIM == nil {
			return nil, errors.New("this node creates no DKIM keys")
		}
		if k.Next, err = s.NewDKIM(time.Now()); err != nil {
			return nil, err
		}
		out.addPair(k.domain, k.Next, nextComment)
		out.addNote("publish these records beside the existing ones, then run: altmail domain dkim rotate %s", k.domain)
	} else {
		if err := s.checkPublished(ctx, k.Next.Records(k.domain)); err != nil {
			return nil, newError(mailstore.ErrConflict, "%v; the new keys do not sign yet. Publish the records of altmail domain dns %s, then try again", err, k.domain)
		}
		k.Activate(time.Now())
		out.addKeys(k)
		out.addNote("the new keys now sign the mail of %s", k.domain)
	}
	if err := s.writeKeys(ctx, k); err != nil {
		return nil, err
	}
	return &out, nil
}

// checkPublished returns an error unless DNS shows all the records.
func (s *Service) checkPublished(ctx context.Context, records []sign.Record) error {
	resolver, err := s.Resolver()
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
