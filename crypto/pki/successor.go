package pki

import (
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Succession signs the next CA's key and name with this CA, as proof that a newer
// cluster incarnation has taken over. New nodes present it so that old nodes learn
// that they are obsolete. It cannot be forged without this CA's key.
func (ca *CA) Succession(next *x509.Certificate, now time.Time) (certDER []byte, err error) {
	if len(next.Subject.Organization) != 1 || !Later(next.Subject.Organization[0], ca.ClusterID()) {
		return nil, fmt.Errorf("%w: %q does not follow %q", ErrCluster, next.Subject.Organization, ca.ClusterID())
	}
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	tmpl := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               next.Subject,
		NotBefore:             now.Add(-backdate),
		NotAfter:              next.NotAfter,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, ca.cert, next.PublicKey, ca.key)
	if err != nil {
		return nil, fmt.Errorf("sign certificate: %w", err)
	}
	return der, nil
}

// Successor searches a peer's certificates for proof that a newer incarnation has
// replaced the incarnation of cas, and returns the new id. The proof is valid even if
// the peer does not belong to the new incarnation.
func Successor(shown [][]byte, cas []*x509.Certificate) (clusterID string, ok bool) {
	for _, der := range shown {
		c, err := parseCert(der)
		if err != nil || !c.IsCA || len(c.Subject.Organization) != 1 {
			continue
		}
		for _, ca := range cas {
			isLater := len(ca.Subject.Organization) == 1 && Later(c.Subject.Organization[0], ca.Subject.Organization[0])
			if isLater && c.CheckSignatureFrom(ca) == nil {
				return c.Subject.Organization[0], true
			}
		}
	}
	return "", false
}

// Later reports whether a is a later incarnation of the same cluster than b.
func Later(a, b string) bool {
	baseA, na, okA := parseIncarnation(a)
	baseB, nb, okB := parseIncarnation(b)
	return okA && okB && baseA == baseB && na > nb
}

func parseIncarnation(id string) (base string, n uint64, ok bool) {
	base, inc, ok := strings.Cut(id, ".")
	n, err := strconv.ParseUint(inc, 10, 32)
	return base, n, ok && err == nil && base != ""
}
