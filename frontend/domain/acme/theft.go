package acme

import (
	"bytes"
	"cmp"
	"context"
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	wire "github.com/mholt/acmez/v3/acme"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/mailstore/commit"
)

// replaceWithin is how long revocation waits for names that get no new certificate.
const replaceWithin = 24 * time.Hour

// recoverFromTheft takes the next steps after ensureKeys has prepared new keys: it closes the
// stolen account, changes the key once DNS allows that, and revokes the old certificates.
func (l *leader) recoverFromTheft() error {
	st, err := l.readState()
	if err != nil {
		return err
	}
	if l.isObsolete(l.settings, st) {
		return nil
	}
	// A step that fails must not delay the others.
	// The thief could use the account's valid authorizations for new certificates.
	for _, key := range st.StolenAccounts {
		err = errors.Join(err, l.closeAccount(cmp.Or(l.settings.Directory, st.Directory), key))
	}
	switch {
	case st.NextKey != nil:
		return errors.Join(err, l.switchKey(st))
	case len(st.StolenKeys) > 0:
		return errors.Join(err, l.revokeStolen(st))
	}
	return err
}

// abandonKeys treats a deactivated account as a theft: either the keys come from a backup that
// is older than one, or somebody else has them. The authority would refuse them for ever.
func (l *leader) abandonKeys(ctx context.Context) error {
	l.cfg.Log.Warn("the account at the certificate authority is deactivated; replacing the keys as after a theft")
	return commit.ChangeRecord(ctx, l.cfg.Commit, stateRecord, func(st *state) error {
		if !bytes.Equal(st.AccountKey, l.begun.AccountKey) {
			return nil
		}
		return st.replaceKeys()
	})
}

// deactivateAccount deactivates the account that a key has at an authority (RFC 8555 section 7.3.6).
func (l *leader) deactivateAccount(directory string, key crypto.Signer) error {
	client := l.newClient(directory)
	a, err := client.GetAccount(l.ctx, wire.Account{PrivateKey: key})
	if err != nil {
		return err
	}
	_, err = client.UpdateAccount(l.ctx, wire.Account{PrivateKey: key, Location: a.Location, Status: wire.StatusDeactivated})
	return err
}

// closeAccount deactivates a stolen account, and then forgets its key.
func (l *leader) closeAccount(directory string, der []byte) error {
	key, err := parseKey(der)
	if err != nil {
		return err
	}
	if directory != "" {
		err := l.deactivateAccount(directory, key.signer)
		if err != nil && !isProblem(err, wire.ProblemTypeAccountDoesNotExist, wire.ProblemTypeUnauthorized) {
			return fmt.Errorf("deactivate the account: %w", err)
		}
	}
	return l.changeState(l.ctx, func(st *state) {
		st.StolenAccounts = slices.DeleteFunc(st.StolenAccounts, func(k []byte) bool { return bytes.Equal(k, der) })
	})
}

// switchKey makes the next key current once no sender can have TLSA records without it
// (RFC 7671 section 8.1).
func (l *leader) switchKey(st state) error {
	next, err := parseKey(st.NextKey)
	if err != nil {
		return err
	}
	wait, ready, err := l.checkTLSA(next.digest)
	if err != nil {
		return err
	}
	isPending := false
	if l.cfg.IsTLSAPending != nil {
		isPending, err = l.cfg.IsTLSAPending(l.ctx, next.digest)
		if err != nil {
			return err
		}
	}
	now := time.Now().UTC()
	return l.changeState(l.ctx, func(s *state) {
		hasWaited := !s.SwitchAt.IsZero() && now.After(s.SwitchAt)
		switch {
		case !bytes.Equal(s.NextKey, st.NextKey):
		case !ready:
			s.SwitchAt = time.Time{}
		case wait == 0 || (hasWaited && !isPending):
			s.StolenKeys = append(s.StolenKeys, s.Key)
			s.Key = s.NextKey
			s.NextKey = nil
			s.SwitchAt = now
		case s.SwitchAt.IsZero():
			s.SwitchAt = now.Add(min(wait, replaceWithin))
		}
	})
}

// checkTLSA reports whether every mail host has no TLSA record or one for the next key, and for
// how long caches may still have only the current key.
func (l *leader) checkTLSA(next []byte) (wait time.Duration, ready bool, err error) {
	ctx, cancel := context.WithTimeout(l.ctx, proofTime)
	defer cancel()
	client, err := l.cfg.Domains.NewZoneClient()
	if err != nil {
		return 0, false, err
	}
	nodes, _, err := l.readNodes()
	if err != nil {
		return 0, false, err
	}
	for _, host := range listMailHosts(l.settings, nodes) {
		records, ttl, err := client.ReadPublished(ctx).TLSA("_25._tcp." + host)
		if err != nil {
			return 0, false, err
		}
		has := func(key []byte) bool {
			return slices.ContainsFunc(records, func(t dns.TLSA) bool { return bytes.Equal(t.Data, key) })
		}
		// Records of another usage name the authority, and hold for any key.
		if !has(next) && slices.ContainsFunc(records, func(t dns.TLSA) bool { return t.Usage == 3 }) {
			return 0, false, nil
		}
		if has(l.key.digest) { // otherwise waiting would prolong a mismatch
			wait = max(wait, ttl)
		}
	}
	return wait, true, nil
}

// listMailHosts returns the names that MX records lead to.
func listMailHosts(s Settings, nodes map[string]Node) []string {
	if s.Domain != "" {
		return []string{s.MailHost}
	}
	return listOwnNames(s, nodes)
}

// revokeStolen revokes the certificates of the stolen keys and forgets those keys. It first waits
// for the replacements, because an authority revokes all certificates of a compromised key at once.
func (l *leader) revokeStolen(st state) error {
	now := time.Now()
	certs, waiting := l.listIssued(now)
	if waiting && now.Sub(st.SwitchAt) < replaceWithin {
		return nil
	}

	var errs []error
	for _, der := range st.StolenKeys {
		key, err := parseKey(der)
		if err != nil {
			return err
		}
		for _, cert := range certs {
			if bytes.Equal(cert.Key, key.digest) && now.Before(cert.Expires) {
				errs = append(errs, l.revokeCertificate(cert, key, st))
			}
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	l.cfg.Log.Info("revoked the certificates of the stolen key")
	return l.changeState(l.ctx, func(s *state) {
		s.StolenKeys = s.StolenKeys[min(len(st.StolenKeys), len(s.StolenKeys)):]
	})
}

// listIssued returns the current and former certificates of all names. waiting is set if a name
// that is in use still waits for a certificate with the present key.
func (l *leader) listIssued(now time.Time) (certs []issued, waiting bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.names {
		r := e.record
		inUse := e.own || (e.customer && r.Obstacle == "")
		hasOldKey := now.Before(r.Current.Expires) && !bytes.Equal(r.Current.Key, l.key.digest)
		if inUse && hasOldKey && l.settings.Directory != "" {
			waiting = true
		}
		certs = append(certs, r.Former...)
		certs = append(certs, r.Current)
	}
	return certs, waiting
}

func (l *leader) revokeCertificate(cert issued, key keyPair, st state) error {
	leaf, err := x509.ParseCertificate(cert.Chain[0])
	if err != nil {
		return err
	}
	err = l.newClient(cert.Directory).RevokeCertificate(l.ctx, wire.Account{}, leaf, key.signer, wire.ReasonKeyCompromise)
	switch {
	case err == nil || isProblem(err, wire.ProblemTypeAlreadyRevoked):
		return nil
	case l.ctx.Err() == nil && cert.Directory != st.Directory: // a former authority may be gone
		l.cfg.Log.Error("could not revoke a certificate of a former authority; ask its operator",
			"names", leaf.DNSNames, "directory", cert.Directory, "err", err)
		return nil
	}
	return fmt.Errorf("revoke the certificate of %v: %w", leaf.DNSNames, err)
}
