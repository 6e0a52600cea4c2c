package lookup_test

import (
	"encoding/base64"
	"regexp"
	"strings"
	"testing"

	"altmail.se/altmail/mailstore/storetest"
)

func TestPaymentReference(t *testing.T) {
	current := storetest.New(t).Lookup
	takenByStripe := regexp.MustCompile(`^[A-Za-z0-9_-]{1,200}$`)
	for length, want := range map[int]int{1: 102, 24: 102, 25: 150, 96: 198, 97: 48} {
		address := strings.Repeat("a", length) + "@example.org"
		reference, err := current.DerivePaymentReference(7, address)
		if err != nil || len(reference) != want || !takenByStripe.MatchString(reference) {
			t.Fatalf("%s has the reference %q, error %v", address, reference, err)
		}
		raw, err := base64.RawURLEncoding.DecodeString(reference[16:])
		if err != nil || strings.Contains(string(raw), "example") {
			t.Errorf("the reference holds %q, error %v", raw, err)
		}
		if want == 48 {
			address = ""
		}
		if id, got, err := current.ResolvePaymentReference(reference); id != 7 || got != address || err != nil {
			t.Errorf("%s resolves to %v and %q, error %v", reference, id, got, err)
		}
		if id, _, err := current.ResolvePaymentReference("1" + reference[1:]); id != 0 || err != nil {
			t.Errorf("a forged reference resolves to %v, error %v", id, err)
		}
	}
}

func FuzzResolvePaymentReference(f *testing.F) {
	r := storetest.New(f).Lookup
	for _, length := range []int{0, 16, 20, 48, 102} {
		f.Add(strings.Repeat("7", length))
	}
	f.Fuzz(func(t *testing.T, reference string) {
		if id, address, err := r.ResolvePaymentReference(reference); id != 0 || address != "" || err != nil {
			t.Fatalf("it resolves to %v and %q, error %v", id, address, err)
		}
	})
}
