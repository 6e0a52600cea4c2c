package provider

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/client"
)

// forwardMail forwards messages to another customer by two ways, and back to the account itself, while a
// node is killed. Both accounts must get each message once. The forward belongs to an alias, because
// that of a main address would pass on the provider's notices too.
func (r *run) forwardMail(a *account) error {
	others := slices.DeleteFunc(r.listOthers(a), func(b *account) bool { return !b.takesAllMail() })
	if !a.takesAllMail() || len(others) == 0 {
		return nil
	}
	target := pickOne(r, others)
	r.touchAccount(target)
	alias := r.makeName("desk") + "@" + domain
	err := r.runCommand("address", "add", a.address, alias)
	if err != nil {
		return err
	}
	err = r.runCommand("address", "forward", alias, target.address, strings.Replace(target.address, "@", "+tag@", 1), a.address)
	if err != nil {
		return err
	}

	err = r.deliverDuringKill(alias, a, target)
	if err != nil {
		return err
	}
	err = r.startAll()
	if err != nil {
		return err
	}
	err = r.awaitForwards(a, alias)
	if err != nil {
		return err
	}
	err = r.runCommand("address", "remove", alias)
	if err != nil {
		return err
	}
	return errors.Join(r.readMail(a), r.readMail(target))
}

// deliverDuringKill sends a message through each node to an address that leads to the given accounts, and
// kills a node meanwhile.
func (r *run) deliverDuringKill(address string, reached ...*account) error {
	nodes := r.listRunning()
	victim := r.pickVictim()
	r.noteStep("%s is killed", victim.Name)
	r.node = r.pickOtherNode(victim)
	killed := make(chan error, 1)
	time.AfterFunc(time.Duration(r.rng.IntN(50_000))*time.Microsecond, func() { killed <- victim.Kill() })
	var errs []error
	for _, n := range nodes {
		name, raw := r.composeMail(stranger)
		r.forwarded = append(r.forwarded, name)
		o, err := r.judgeAnswer(client.Deliver(n.SMTP, false, stranger, []string{address}, raw, patience)[0].Err, "")
		errs = append(errs, err)
		for _, a := range reached {
			a.addDelivered(name, o)
		}
	}
	return errors.Join(append(errs, <-killed)...)
}

// awaitForwards waits until the queue has no copy that an address of an account has forwarded.
func (r *run) awaitForwards(a *account, address string) error {
	type entry struct{ Forwarded string }
	return r.awaitSuccess("the copies of "+address, func() error {
		output, err := r.pipeCommand("", "queue", "list", "--account", a.address, "--json")
		if err != nil {
			return finalError{err}
		}
		var listed struct{ Entries []entry }
		err = json.Unmarshal([]byte(output), &listed)
		if err != nil {
			return finalError{err}
		}
		if !slices.Contains(listed.Entries, entry{Forwarded: address}) {
			return nil
		}
		// A copy that has met the election of a leader would wait for its next attempt.
		_, err = r.tryCommand("", "queue", "try", "--account", a.address)
		return errors.Join(err, errors.New("the queue has "+output))
	})
}
