package trace

import (
	"reflect"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// deliverFrom delivers a message to an address of an account. sender is 0 for mail from the outside.
func (r *rig) deliverFrom(from string, sender mailstore.AccountID, to string, a *lookup.Account) {
	r.t.Helper()
	r.Advance(40 * time.Minute)
	m, err := ingest.Message([]byte("Subject: Hello\r\n\r\nText.\r\n"))
	testkit.NoError(r.t, err)
	m.Arrival = mailstore.Arrival{From: from}
	recipient := commit.Recipient{Account: a.ID(), Sender: sender, Addresses: []string{to}}
	testkit.NoError(r.t, r.Commit.Deliver(r.t.Context(), commit.NewOp(), &m, []commit.Recipient{recipient})[0])
}

// removeAddress removes an address and reserves it, as the operator's command does.
func (r *rig) removeAddress(a *lookup.Account, address string) {
	r.t.Helper()
	testkit.NoError(r.t, r.Commit.ChangeAccount(r.t.Context(), a.ID(), func(c *commit.AccountChange) error {
		c.Remove = address
		c.Reservation = week
		return nil
	}))
}

// wantSameEvents checks that a query finds the same n events with and without Narrow.
func (r *rig) wantSameEvents(q Query, n int, narrowed bool) {
	r.t.Helper()
	want := r.wantEvents(q, n)
	q.Narrow = true
	if got := r.search(q); got.Narrowed != narrowed || !reflect.DeepEqual(got.Events, want) {
		r.t.Errorf("%+v finds %+v, want %+v", q, got, want)
	}
}

func TestNarrowedSearchFollowsAnAddress(t *testing.T) {
	r := newRig(t)
	const shop, stranger = "shop@example.org", "news@paper.example"
	r.refuse("client", shop)
	r.wantSameEvents(Query{To: shop}, 1, false)

	testkit.NoError(t, r.Commit.AddAddress(t.Context(), r.bo.ID(), "*@example.org"))
	r.deliverFrom(stranger, 0, shop, r.bo)
	r.wantSameEvents(Query{To: shop}, 2, true)

	testkit.NoError(t, r.Commit.AddAddress(t.Context(), r.anna.ID(), shop))
	r.deliverFrom(stranger, 0, "shop+tag@example.org", r.anna)
	r.wantSameEvents(Query{To: "<Shop@Example.org>"}, 3, true)
	r.wantSameEvents(Query{To: "shop+tag@example.org", From: stranger}, 1, true)

	r.removeAddress(r.anna, shop)
	r.wantSameEvents(Query{To: shop}, 3, false)
	r.wantSameEvents(Query{To: r.anna.Address(), Recipient: r.anna.ID()}, 1, true)
	r.wantSameEvents(Query{To: "example.org"}, 3, false)
	r.wantSameEvents(Query{From: stranger}, 2, false)
	r.wantSameEvents(Query{From: "<>"}, 1, false)
}

// The default postmaster gets the mail before the address is added, and while its account is closed.
func TestNarrowedSearchReadsDefaultPostmaster(t *testing.T) {
	r := newRig(t)
	const postmaster = "postmaster@example.org"
	testkit.NoError(t, r.Commit.SetPostmaster(t.Context(), r.bo.ID()))
	r.deliverFrom("news@paper.example", 0, postmaster, r.bo)
	testkit.NoError(t, r.Commit.AddAddress(t.Context(), r.anna.ID(), postmaster))
	r.wantSameEvents(Query{To: postmaster}, 1, true)
}

func TestNarrowedSearchFollowsASender(t *testing.T) {
	r := newRig(t)
	const shop = "shop@example.org"
	neighbour := r.findNeighbour(r.anna)
	testkit.NoError(t, r.Commit.AddAddress(t.Context(), neighbour.ID(), shop))
	r.deliverFrom(r.anna.Address(), r.anna.ID(), shop, neighbour)
	r.wantSameEvents(Query{From: r.anna.Address()}, 1, true)
	r.wantSameEvents(Query{From: r.anna.Address(), To: "example.org"}, 1, true)

	r.removeAddress(neighbour, shop)
	r.wantSameEvents(Query{From: r.anna.Address()}, 1, false)
}

// The forged message matches, so a search that reads the neighbour's events finds it.
func TestNarrowedSearchReadsNoOtherAccount(t *testing.T) {
	r := newRig(t)
	r.deliverFrom(r.anna.Address(), 0, r.anna.Address(), r.findNeighbour(r.anna))
	for _, q := range []Query{{To: r.anna.Address()}, {From: r.anna.Address()}} {
		r.wantEvents(q, 1)
		q.Narrow = true
		if got := r.search(q); !got.Narrowed || len(got.Events) > 0 {
			t.Errorf("%+v finds %+v", q, got)
		}
	}
}
