package keyring

import (
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func TestReferenceNeedsOnlyTheIndexKey(t *testing.T) {
	const address = "anna@example.org"
	r, _, _ := newRing(t)
	_, err := r.SealReference(7, []byte(address))
	wantErr(t, err, ErrNoRoot)
	wantErr(t, r.SetIndexKey(fixed(3)), nil)

	sealed := testkit.Must(r.SealReference(7, []byte(address)))
	golden(t, "reference.hex", sealed)
	if got := testkit.Must(r.OpenReference(7, sealed)); string(got) != address {
		t.Errorf("it opens as %q", got)
	}
	_, err = r.OpenReference(8, sealed)
	wantErr(t, err, ErrDamaged)
	_, err = r.OpenReference(7, sealed[:5])
	wantErr(t, err, ErrDamaged)
}
