package acme

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// fetchIssuers reads the authority's CAA names and stores them.
func (m *Manager) fetchIssuers(ctx context.Context, directory string) (issuers []string, err error) {
	dir, err := m.newClient(directory).GetDirectory(ctx)
	if err != nil {
		return nil, err
	}
	if dir.Meta != nil {
		issuers = dir.Meta.CAAIdentities[:min(len(dir.Meta.CAAIdentities), 32)]
	}
	return issuers, m.changeState(ctx, func(st *state) { st.Directory, st.Issuers = directory, issuers })
}

// DescribeForDNS returns the content of TLSA and CAA records, and creates the key if there is
// none yet. Without ACME the result has only Served. It lacks the issuers until
// the authority has answered once.
func (m *Manager) DescribeForDNS(ctx context.Context) (out domain.Certificates, err error) {
	s := m.cfg.Settings()
	out, err = m.DescribeKeys(ctx)
	if err != nil || s.Directory == "" {
		return out, err
	}
	st, err := m.readState()
	if err != nil {
		return out, err
	}
	out.Issuers = st.Issuers
	if st.Directory != s.Directory {
		short, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		out.Issuers, err = m.fetchIssuers(short, s.Directory)
		if err != nil {
			m.cfg.Log.Debug("could not read the directory of the certificate authority", "err", err)
		}
	}
	return out, nil
}

// DescribeKeys is DescribeForDNS without the issuers, so it never waits for the authority.
func (m *Manager) DescribeKeys(ctx context.Context) (out domain.Certificates, err error) {
	s := m.cfg.Settings()
	out.Served, err = m.listKeysWithFiles()
	if err != nil || s.Directory == "" {
		return out, err
	}
	st, err := m.ensureKeys(ctx)
	if err != nil {
		return out, err
	}
	out.Keys, err = m.listServedKeys(s, st)
	return out, err
}

// listKeysWithFiles returns the key that each node serves, or none unless one has a certificate file.
func (m *Manager) listKeysWithFiles() (out [][sha256.Size]byte, err error) {
	nodes, _, err := m.readNodes()
	if err != nil {
		return nil, err
	}
	for _, id := range slices.Sorted(maps.Keys(nodes)) {
		if key := nodes[id].FileKey; len(key) == sha256.Size {
			out = append(out, [sha256.Size]byte(key))
		}
	}
	st, err := m.readState()
	if err != nil {
		return nil, err
	}
	if len(out) == 0 || len(out) == len(nodes) || st.Key == nil {
		return out, nil
	}
	key, err := parseKey(st.Key)
	if err != nil {
		return nil, err
	}
	return append(out, [sha256.Size]byte(key.digest)), nil
}

// listServedKeys returns the keys that senders may meet, or none if a certificate file has another.
func (m *Manager) listServedKeys(s Settings, st state) (out [][sha256.Size]byte, err error) {
	nodes, _, err := m.readNodes()
	if err != nil {
		return nil, err
	}
	add := func(digest []byte) {
		if d := [sha256.Size]byte(digest); !slices.Contains(out, d) {
			out = append(out, d)
		}
	}
	for _, der := range [][]byte{st.Key, st.NextKey} {
		if der != nil {
			key, err := parseKey(der)
			if err != nil {
				return nil, err
			}
			add(key.digest)
		}
	}
	for _, name := range listOwnNames(s, nodes) {
		if c := m.FindCertificate(name); c != nil && !slices.Contains(listWebNames(s.Domain), name) {
			digest := sha256.Sum256(c.Leaf.RawSubjectPublicKeyInfo)
			add(digest[:])
		}
	}
	others := []Node{m.cfg.Describe()}
	for _, n := range nodes {
		others = append(others, n)
	}
	for _, n := range others {
		isFileKey := func(k [sha256.Size]byte) bool { return bytes.Equal(k[:], n.FileKey) }
		if n.FileKey != nil && !slices.ContainsFunc(out, isFileKey) {
			return nil, nil
		}
	}
	return out, nil
}

// ListWarnings returns the lines of cluster status. They depend only on the directory and the time.
func (m *Manager) ListWarnings() []condition.Condition {
	lines, err := m.listWarnings(m.cfg.Settings(), time.Now())
	if err != nil {
		m.cfg.Log.Warn("could not read the records of the certificates", "err", err)
		return append(lines, condition.Unreadable.New("certificates",
			"the records of the certificates cannot be read; see the log and altmail check"))
	}
	return lines
}

func (m *Manager) listWarnings(s Settings, now time.Time) (out []condition.Condition, err error) {
	st, err := m.readState()
	if err != nil {
		return nil, err
	}
	if st.NextKey != nil && st.SwitchAt.IsZero() {
		out = append(out, keyAwaitsDNS.New("", "a stolen node has the key of the certificates, and the new key waits for DNS; "+
			"publish the TLSA records that altmail domain dns %s prints", s.Domain))
	}
	if st.NextKey != nil || len(st.StolenKeys)+len(st.StolenAccounts) > 0 {
		out = append(out, certificatesStolen.New("", "the certificates that a stolen node had are not all replaced and revoked yet; "+
			"see altmail certificate list"))
	}
	if s.Directory == "" {
		return out, nil
	}
	nodes, _, err := m.readNodes()
	if err != nil {
		return out, err
	}
	const help = "; altmail certificate list shows why"
	for _, name := range listRequiredNames(s, nodes) {
		r, err := m.readName(name)
		switch {
		case err != nil:
			return out, err
		case m.FindCertificate(name) == nil:
			out = append(out, certificateMissing.New(name, "%s has no certificate yet"+help, name))
		case r.isEndangered(s.Directory, now):
			out = append(out, renewalFailing.New(name, "the certificate of %s is not being renewed and is valid until %s%s",
				name, r.Current.Expires.Format(time.DateOnly), help))
		}
	}
	if st.Failing > 0 {
		out = append(out, customersFailing.New("", "published names of customers' domains that get no certificate: %d%s",
			st.Failing, help))
	}
	return out, nil
}

// Status describes the certificate of a name.
type Status struct {
	Name string
	// Leaf is nil, and RenewAt zero, without a certificate.
	Leaf    *x509.Certificate
	RenewAt time.Time
	// Due is set if a new certificate is needed, and Problem then says what delays it.
	Due     bool
	Problem string
}

// List returns the provider's own names and extra hosts, and then those of customers that were ever published.
func (m *Manager) List() (out []Status, err error) {
	s := m.cfg.Settings()
	st, err := m.readState()
	if err != nil {
		return nil, err
	}
	if s.Directory == "" && st.Key == nil {
		return nil, nil
	}
	nodes, _, err := m.readNodes()
	if err != nil {
		return nil, err
	}
	own := listRequiredNames(s, nodes)
	records, err := m.readNames(own)
	if err != nil {
		return nil, err
	}
	var key keyPair
	if st.Key != nil {
		key, err = parseKey(st.Key)
		if err != nil {
			return nil, err
		}
	}
	for i, r := range records {
		customer, err := m.isCustomerName(s, r.Name)
		if err != nil {
			return nil, err
		}
		if i >= len(own) && !customer {
			continue
		}
		row := Status{Name: r.Name, RenewAt: r.RenewAt, Due: r.isDue(s.Directory, key.digest, time.Now())}
		if r.Current.Chain != nil {
			row.Leaf, err = x509.ParseCertificate(r.Current.Chain[0])
			if err != nil {
				return nil, err
			}
		}
		row.Problem = r.describeProblem(s.Directory, st, row.Due)
		out = append(out, row)
	}
	return out, nil
}

// readNames returns a record for each of the own names, and then the other records by name.
func (m *Manager) readNames(own []string) ([]nameRecord, error) {
	records := make([]nameRecord, len(own))
	for i, name := range own {
		records[i].Name = name
	}
	err := lookup.ScanRecords(m.cfg.Lookup, namePrefix, func(r nameRecord) {
		if i := slices.Index(own, r.Name); i >= 0 {
			records[i] = r
		} else {
			records = append(records, r)
		}
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(records[len(own):], func(a, b nameRecord) int { return strings.Compare(a.Name, b.Name) })
	return records, nil
}

// describeProblem returns what delays the next certificate of a name, or "".
func (r *nameRecord) describeProblem(directory string, st state, due bool) string {
	switch {
	case directory == "":
		return "acme.directory is not set"
	case r.Obstacle != "" && due:
		return r.Obstacle
	case r.Failure.Directory == directory && r.Failure.RetryAt.IsZero():
		return r.Failure.Reason
	case r.Failure.Directory == directory:
		return fmt.Sprintf("%s (next attempt at %s)", r.Failure.Reason, r.Failure.RetryAt.Format(time.RFC3339))
	case st.NextKey != nil && st.SwitchAt.IsZero():
		return "its key was stolen; the new key waits for its TLSA record in DNS"
	case st.NextKey != nil:
		return "its key was stolen; the new key waits for DNS caches until " + st.SwitchAt.Format(time.RFC3339)
	}
	return ""
}

func (m *Manager) isCustomerName(s Settings, name string) (bool, error) {
	_, domain, _ := strings.Cut(name, ".")
	if s.Domain == "" || !slices.Contains(listWebNames(domain), name) {
		return false, nil
	}
	return m.cfg.Lookup.IsOperatorDomain(domain)
}

// ErrUnknownName means that Renew was given a name for which the cluster needs no certificate.
var ErrUnknownName = errors.New("unknown name")

// maxRequests bounds the names that wait for the leader.
const maxRequests = 1000

// Renew asks the leader to order now: the certificate of a name even if it is not due, those of
// a customer's domain, or with "" all that are due. It returns the names and does not wait. An
// unknown name gives ErrUnknownName, and a cluster without ACME mailstore.ErrNotPermitted.
func (m *Manager) Renew(ctx context.Context, name string) (names []string, err error) {
	s := m.cfg.Settings()
	if s.Directory == "" {
		return nil, fmt.Errorf("%w: automatic certificates are off; run altmail config set acme.directory URL",
			mailstore.ErrNotPermitted)
	}
	all, err := m.List()
	if err != nil {
		return nil, err
	}
	if name != "" {
		name, err = address.CleanDomain(name)
		if err != nil {
			return nil, fmt.Errorf("%w: %v", mailstore.ErrBadName, err)
		}
	}

	for _, row := range all {
		isDue := name == "" && row.Due && len(names) < maxRequests
		if row.Name == name || isDue {
			names = append(names, row.Name)
		}
	}
	if name != "" && names == nil {
		names, err = m.findCustomerNames(s, name)
		if err != nil {
			return nil, err
		}
	}

	return names, m.changeState(ctx, func(st *state) {
		requests := slices.Concat(st.Requests, names)
		slices.Sort(requests)
		st.Requests = slices.Compact(requests)
	})
}

// findCustomerNames returns the customer's names that a name or a mail domain stands for. If there
// are none, it returns ErrUnknownName.
func (m *Manager) findCustomerNames(s Settings, name string) ([]string, error) {
	var names []string
	for _, candidate := range append(listWebNames(name), name) {
		customer, err := m.isCustomerName(s, candidate)
		if err != nil {
			return nil, err
		}
		if customer {
			names = append(names, candidate)
		}
	}
	if names == nil {
		return nil, fmt.Errorf("%w: the cluster needs no certificate for %s; "+
			"give a name of altmail certificate list, or a mail domain", ErrUnknownName, name)
	}
	return names, nil
}
