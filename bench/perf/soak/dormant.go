package soak

import (
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/crypto/passwd"
)

const (
	// dormantPassword is that of all dormant accounts, so that one slow hash makes them all.
	dormantPassword = "plum-kettle-orbit-42"
	// visitors is how many dormant accounts can be in use at once.
	visitors = 4
	// visitRounds is how often each dormant account is used in a test, if the nodes keep up. Two
	// rounds fill it, so nothing grows in the second half.
	visitRounds = 6
	// atOnce is how many accounts are made, checked or erased in parallel.
	atOnce = 16
)

// addDormantUsers makes the accounts that are rarely used. Each keeps one message.
func (t *test) addDormantUsers(n *lab.Node) error {
	verifier, err := passwd.NewVerifier([]byte(dormantPassword))
	if err != nil {
		return err
	}
	for i := range t.Dormant {
		u := newUser(t, t.Users+i)
		u.Account = lab.Account{Address: fmt.Sprintf("dormant%d@altmail.example", i+1), Password: dormantPassword}
		u.keeps = 1
		t.dormant = append(t.dormant, u)
	}
	return forEachUser(t.dormant, func(u *user) error {
		return n.CallAdmin(t.ctx, "AddAccount", map[string]any{"address": u.Address, "verifier": verifier.Encode()}, &struct{}{})
	})
}

// forEachUser calls work for all users, a few at a time, and returns the first error.
func forEachUser(users []*user, work func(*user) error) error {
	var group errgroup.Group
	group.SetLimit(atOnce)
	for _, u := range users {
		group.Go(func() error {
			if err := work(u); err != nil {
				return fmt.Errorf("%s: %w", u.Address, err)
			}
			return nil
		})
	}
	return group.Wait()
}

// visitDormantUsers uses every visitors-th dormant account in turn, from first on, until the test stops.
func (t *test) visitDormantUsers(first int) {
	pace := time.NewTicker(max(t.Duration*visitors/visitRounds/time.Duration(len(t.dormant)), time.Millisecond))
	defer pace.Stop()
	for {
		for i := first; i < len(t.dormant); i += visitors {
			select {
			case <-t.stopped:
				return
			case <-pace.C:
				t.dormant[i].runOperation(operation{name: "dormant account", run: (*user).visitAccount})
			}
		}
	}
}

// visitAccount lets a dormant user get a message, log in, search, delete the older mail and log out.
func (u *user) visitAccount() error {
	defer u.closeIMAP()
	for _, step := range []func() error{u.receiveMail, u.openIMAP, u.searchMail, u.expungeOldMail} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}
