package pki

import (
	"crypto/x509"
	"errors"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

func TestSuccession(t *testing.T) {
	now := time.Now()
	cas := map[string]*CA{}
	for _, id := range []string{"ab.1", "ab.2", "ab.3", "cd.2", "alone"} {
		ca, err := NewCA(id, now)
		testkit.NoError(t, err)
		cas[id] = ca
	}
	first, second, third := cas["ab.1"], cas["ab.2"], cas["ab.3"]
	two, err := first.Succession(second.Cert(), now)
	testkit.NoError(t, err)
	three, err := second.Succession(third.Cert(), now)
	testkit.NoError(t, err)
	for _, c := range []struct {
		name  string
		shown [][]byte
		of    *CA
		want  string
	}{
		{"the next", [][]byte{second.Cert().Raw, two}, first, "ab.2"},
		{"the one after it", [][]byte{third.Cert().Raw, three, two}, first, "ab.2"},
		{"itself", [][]byte{second.Cert().Raw, two}, second, ""},
		{"one of before", [][]byte{first.Cert().Raw}, second, ""},
		{"unsigned", [][]byte{second.Cert().Raw}, first, ""},
		{"by another", [][]byte{three}, first, ""},
		{"damaged", [][]byte{two[:len(two)-1], nil}, first, ""},
	} {
		got, ok := Successor(c.shown, []*x509.Certificate{c.of.Cert()})
		if got != c.want || ok != (c.want != "") {
			t.Errorf("%s: %q %v, want %q", c.name, got, ok, c.want)
		}
	}
	for _, next := range []string{"ab.1", "cd.2", "alone"} {
		if _, err := second.Succession(cas[next].Cert(), now); !errors.Is(err, ErrCluster) {
			t.Errorf("%s after ab.2: %v", next, err)
		}
	}
	// A forger has a CA of the same name, and not its key.
	forger, err := NewCA("ab.1", now)
	testkit.NoError(t, err)
	forged, err := forger.Succession(second.Cert(), now)
	testkit.NoError(t, err)
	if id, ok := Successor([][]byte{forged}, []*x509.Certificate{first.Cert()}); ok {
		t.Errorf("a forged succession to %s was believed", id)
	}
}
