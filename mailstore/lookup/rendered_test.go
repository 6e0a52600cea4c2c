package lookup_test

import (
	"testing"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

func rendered(a *lookup.Account, key lookup.RenderedKey) string {
	v := a.Read()
	defer v.Close()
	text, _, _ := v.Rendered(nil, key)
	return string(text)
}

// A kept text goes only to its account, for the same form and contents, and not to
// anyone without the key once the account is locked.
func TestRendered(t *testing.T) {
	s := storetest.New(t)
	a, other := s.Account("anna@example.org", "pw"), s.Account("bo@example.org", "pw")
	ids := []mailstore.ContentID{{1}, {2}}
	key := a.RenderedKey(1, ids)
	v := a.Read()
	for _, want := range []bool{false, true} {
		if _, ok, again := v.Rendered(nil, key); ok || again != want {
			t.Errorf("ok %v, again %v, want false, %v", ok, again, want)
		}
	}
	v.Close()
	a.KeepRendered(key, []byte("text"))
	if got := rendered(a, key); got != "text" {
		t.Fatalf("got %q", got)
	}
	for name, got := range map[string]string{
		"another form":    rendered(a, a.RenderedKey(2, ids)),
		"fewer contents":  rendered(a, a.RenderedKey(1, ids[:1])),
		"another order":   rendered(a, a.RenderedKey(1, []mailstore.ContentID{{2}, {1}})),
		"another account": rendered(other, key),
	} {
		if got != "" {
			t.Errorf("%s: got %q", name, got)
		}
	}

	if _, _, err := s.Commit.LockAccount(ctx, a.ID(), []byte("pw")); err != nil {
		t.Fatal(err)
	}
	locked, err := s.Lookup.Open(ctx, a.ID())
	if err != nil {
		t.Fatal(err)
	}
	for _, keeper := range []*lookup.Account{a, locked} {
		keeper.KeepRendered(key, []byte("text"))
		if early, late := rendered(a, key), rendered(locked, key); early != "" || late != "" {
			t.Errorf("locked: the earlier session got %q, a later one %q", early, late)
		}
	}
}
