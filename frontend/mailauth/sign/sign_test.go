package sign

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/cluster/testkit"
)

const domain = "example.net"

var testPair = sync.OnceValues(func() (*Pair, error) { return NewPair(options.Now) })

// directory is a Source.
type directory map[string]*KeySet

func (d directory) DomainKeys(domain string) ([]byte, error) {
	if d[domain] == nil {
		return nil, nil
	}
	return d[domain].Encode()
}

func newKeys(t testing.TB) (*Keys, directory, Pair) {
	p, err := testPair()
	testkit.NoError(t, err)
	active := *p
	d := directory{domain: {Active: &active}}
	return NewKeys(d), d, *p
}

func signedMessage(t testing.TB, k *Keys, in string) []byte {
	t.Helper()
	out, facts, err := prepare(t, in)
	testkit.NoError(t, err)
	fields, err := k.Sign(facts.Domain, out)
	if err != nil || hasLongLine(fields) {
		t.Fatalf("got %q, %v", fields, err)
	}
	return append(fields, out...)
}

// valid counts the signatures that verify with the pair's records.
func valid(t *testing.T, p Pair, raw []byte) (n int) {
	t.Helper()
	results, err := dkim.VerifyWithOptions(bytes.NewReader(raw), &dkim.VerifyOptions{LookupTXT: func(name string) ([]string, error) {
		for _, r := range p.Records(domain) {
			if r.Name == name {
				return []string{r.Value}, nil
			}
		}
		return nil, errors.New("no record")
	}})
	testkit.NoError(t, err)
	for _, r := range results {
		if r.Err == nil {
			n++
		}
	}
	return n
}

func TestSignaturesVerify(t *testing.T) {
	k, _, p := newKeys(t)
	for name, in := range awkward {
		if n := valid(t, p, signedMessage(t, k, in)); n != 2 {
			t.Errorf("%s: %d valid signatures", name, n)
		}
	}
}

func TestAddedFields(t *testing.T) {
	k, _, p := newKeys(t)
	raw := signedMessage(t, k, awkward["plain"])
	for name, want := range map[string]int{"From": 0, "Subject": 0, "Reply-To": 0, "Content-Type": 0, "Received": 2, "Sender": 2, "List-Id": 2} {
		if n := valid(t, p, append([]byte(name+": x\r\n"), raw...)); n != want {
			t.Errorf("added %s: %d valid signatures, want %d", name, n, want)
		}
	}
}

func TestLongestHeaderList(t *testing.T) {
	k, _, _ := newKeys(t)
	signedMessage(t, k, head+rep(strings.Join(signed[:], ": x\r\n")+": x\r\n", 10))
}

func TestSignFollowsRotation(t *testing.T) {
	k, d, old := newKeys(t)
	next := old
	next.RSA.Selector, next.Ed25519.Selector = "next-rsa", "next-ed"
	d[domain].Next = &next
	if valid(t, old, signedMessage(t, k, head)) != 2 {
		t.Error("the active pair does not sign while the next one waits")
	}
	d[domain].Activate(options.Now)
	if valid(t, next, signedMessage(t, k, head)) != 2 {
		t.Error("the new pair does not sign")
	}
	for _, set := range []*KeySet{nil, {Next: &next}} {
		d[domain] = set
		if fields, err := k.Sign(domain, []byte(awkward["plain"])); fields != nil || err != nil {
			t.Errorf("without active keys: %q, %v", fields, err)
		}
	}
}

func TestSignFailsWithoutEmptyLine(t *testing.T) {
	k, _, _ := newKeys(t)
	if _, err := k.Sign(domain, []byte(head)); err == nil {
		t.Error("no error")
	}
}

func smallPair(name string) *Pair {
	return &Pair{RSA: Key{name + "-rsa", []byte{1}, []byte{2}}, Ed25519: Key{name + "-ed", []byte{3}, []byte{4}}}
}

const goldenKeySet = `{"active":{"rsa":{"selector":"b-rsa","public":"AQ==","private":"Ag=="},"ed25519":{"selector":"b-ed","public":"Aw==","private":"BA=="}},` +
	`"next":{"rsa":{"selector":"c-rsa","public":"AQ==","private":"Ag=="},"ed25519":{"selector":"c-ed","public":"Aw==","private":"BA=="}},` +
	`"retired":[{"rsa":{"selector":"a-rsa","public":"AQ=="},"ed25519":{"selector":"a-ed","public":"Aw=="},"until":"2026-12-13T10:00:00Z"}]}`

func TestKeySet(t *testing.T) {
	s := &KeySet{Active: smallPair("a"), Next: smallPair("b")}
	s.Activate(options.Now)
	s.Next = smallPair("c")
	if b, err := s.Encode(); err != nil || string(b) != goldenKeySet {
		t.Errorf("got %q, %v", b, err)
	}
	s, err := ParseKeySet([]byte(goldenKeySet))
	testkit.NoError(t, err)
	if end := options.Now.Add(Overlap); len(s.Published(end.Add(-time.Second))) != 1 || len(s.Published(end)) != 0 {
		t.Error("the retired pair is not listed for exactly the overlap")
	}
	for range 2 * maxRetired {
		s.Next = smallPair("d")
		s.Activate(options.Now)
	}
	if len(s.Retired) != maxRetired {
		t.Errorf("%d retired pairs", len(s.Retired))
	}
	if _, err := ParseKeySet([]byte("\x02{}")); err == nil {
		t.Error("accepted malformed keys")
	}
}

func TestRecordMatches(t *testing.T) {
	records := smallPair("a").Records(domain)
	for txt, want := range map[string][2]bool{
		"v=DKIM1; k=rsa; p=AQ==":     {true, false},
		"p = AQ ==;t=s;":             {true, false},
		"v=DKIM1;p=Aw==;k=ed25519":   {false, true},
		"v=DKIM1; p=Aw==":            {},
		"v=DKIM1; k=rsa; p=":         {},
		"v=DKIM2; p=AQ==":            {},
		"v=DKIM1; p=AQ==|v=spf1 all": {},
	} {
		for i, r := range records {
			if got := r.Matches(strings.Split(txt, "|")); got != want[i] {
				t.Errorf("%q matches %q: %v", txt, r.Value, got)
			}
		}
	}
}

func FuzzKeySet(f *testing.F) {
	f.Add([]byte(goldenKeySet))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := ParseKeySet(b)
		if err != nil {
			return
		}
		if s.Activate(options.Now); s.Next != nil || len(s.Retired) > maxRetired {
			t.Errorf("after Activate: %+v", s)
		}
	})
}

// stored is a Source with one encoded KeySet.
type stored []byte

func (s stored) DomainKeys(string) ([]byte, error) { return s, nil }

func Benchmark(b *testing.B) {
	_, d, _ := newKeys(b)
	encoded, err := d.DomainKeys(domain)
	testkit.NoError(b, err)
	k := NewKeys(stored(encoded))
	for _, size := range []int{4 << 10, 64 << 10, 1 << 20} {
		raw := []byte(head + "\r\n" + rep(rep("word ", 12)+"ab\r\n", size/64))
		run := func(name string, f func() error) {
			b.Run(fmt.Sprintf("%s/%dKiB", name, size>>10), func(b *testing.B) {
				b.SetBytes(int64(len(raw)))
				b.ReportAllocs()
				for b.Loop() {
					testkit.NoError(b, f())
				}
			})
		}
		run("Prepare", func() error { _, _, err := Prepare(raw, options); return err })
		run("Sign", func() error { _, err := k.Sign(domain, raw); return err })
	}
}
