package lookup_test

import (
	"errors"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/storetest"
)

func TestMaySendAs(t *testing.T) {
	s := storetest.New(t)
	anna, bo, off := s.AddAccount("anna@a.example", "pw"), s.AddAccount("bo@a.example", "pw"), s.AddAccount("off@a.example", "pw")
	w := s.Commit
	testkit.NoError(t, errors.Join(w.AddAddress(ctx, anna, "*@a.example"), w.AddAddress(ctx, bo, "anna+bo@a.example"), w.SetPostmaster(ctx, anna),
		w.SetSenders(ctx, "bo@a.example", []mailstore.AccountID{anna, off}), w.SuspendAccount(ctx, off)))
	cia := s.AddAccount("cia@c.example", "pw")
	testkit.NoError(t, w.AddAddress(ctx, cia, "*@c.example"))
	for address, want := range map[string]bool{"shop@c.example": true, "postmaster@c.example": false, "abuse+x@c.example": false} {
		if got, err := s.Lookup.MaySendAs(ctx, cia, address); got != want || err != nil {
			t.Errorf("not the postmaster, as %s: %t, %v", address, got, err)
		}
	}
	for address, want := range map[string]bool{
		"Anna@A.example": true, "anna+tag@a.example": true, "bo@a.example": true, "bo+tag@a.example": true,
		"anna+bo@a.example": false, "off@a.example": false, "other@a.example": true, "*@a.example": false, "*+x@a.example": false,
		"off+tag@a.example": false, "off @a.example": false, "o\u200bff@a.example": false, "off.@a.example": false, "Mailer-Daemon@a.example": false,
		"fwd=1.2.3@a.example": false, "abuse@c.example": false, "postmaster@c.example": false, "other@c.example": false,
		"postmaster@a.example": true, "+anna@a.example": false, "anna@b.example": false, "anna": false,
	} {
		if got, err := s.Lookup.MaySendAs(ctx, anna, address); got != want || err != nil {
			t.Errorf("%s: %t, %v", address, got, err)
		}
	}
	for _, address := range []string{"off@a.example", "off+tag@a.example", "bo@a.example"} {
		if got, err := s.Lookup.MaySendAs(ctx, off, address); got || !errors.Is(err, mailstore.ErrSuspended) {
			t.Errorf("suspended, as %s: %t, %v", address, got, err)
		}
	}
}

// The bounce of a forwarded message is refused only after the node has caught up, because negative
// answers need a read index (H8).
func TestReturnPathCatchesUp(t *testing.T) {
	s, now := storetest.New(t), time.Now()
	a := s.Account("anna@a.example", "pw")
	s.AddAccount("bo@b.example", "pw")
	add := func() error { return s.Commit.AddAddress(ctx, a.ID(), "anna@b.example") }
	testkit.NoError(t, add())
	path, err := a.ReturnPath(ctx, "anna@b.example", now)
	testkit.NoError(t, errors.Join(err, s.RemoveAddress(a.ID(), "anna@b.example")))
	dir := s.Solo(cluster.Directory)
	dir.OnRead(func() error {
		dir.OnRead(nil)
		return add()
	})
	local, domain, _ := address.Split(path)
	if _, err := s.Lookup.Returned(ctx, local, domain, now); err != nil {
		t.Error(err)
	}
}

func TestReturnPathDomains(t *testing.T) {
	s, now := storetest.New(t), time.Now()
	a := s.Account("anna@a.example", "pw")
	domains := []string{"a.example", "b.example", "c.example"}
	for _, domain := range append(domains[1:3:3], "other.example") {
		s.AddAccount("bo@"+domain, "pw")
	}
	testkit.NoError(t, errors.Join(s.Commit.AddAddress(ctx, a.ID(), "anna@b.example"), s.Commit.AddAddress(ctx, a.ID(), "anna@c.example")))
	want := func(local, domain string, valid bool) {
		t.Helper()
		if _, err := s.Lookup.Returned(ctx, local, domain, now); (err == nil) != valid || err != nil && !errors.Is(err, mailstore.ErrNoAddress) {
			t.Errorf("%s@%s: %v", local, domain, err)
		}
	}
	locals := map[string]string{}
	for _, domain := range domains {
		path, err := a.ReturnPath(ctx, "anna@"+domain, now)
		if err != nil || address.FindDomain(path) != domain {
			t.Fatal(path, err)
		}
		locals[domain], _, _ = address.Split(path)
	}
	for _, domain := range append(domains, "other.example") {
		want(locals["b.example"], domain, domain == "b.example")
	}
	testkit.NoError(t, s.RemoveAddress(a.ID(), "anna@b.example"))
	want(locals["b.example"], "b.example", false)
}
