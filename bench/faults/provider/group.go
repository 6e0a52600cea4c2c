package provider

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/bench/lab/client"
)

const groupAddress = "crew@" + domain

// listMembers returns the members of the group that are not erased.
func (m *model) listMembers() []*account {
	return slices.DeleteFunc(m.listLiving(), func(a *account) bool { return !slices.Contains(m.members, a.customer) })
}

// changeGroup gives the group address to an account and one or two others.
func (r *run) changeGroup(a *account) error {
	return r.setMembers(a, r.pickOther(a), r.pickOther(a))
}

func (r *run) setMembers(members ...*account) error {
	args := []string{"address", "group", "set", groupAddress}
	r.members = nil
	for _, a := range members {
		r.members = append(r.members, a.customer)
		args = append(args, a.address)
	}
	return r.runCommand(args...)
}

// deliverToGroup sends one message to the group under two of its names. Each member that takes mail
// must get it once, and no other account may.
func (r *run) deliverToGroup(a *account) error {
	if r.members == nil {
		err := r.changeGroup(a)
		if err != nil {
			return err
		}
	}
	var able []*account
	refusal := "RCPT: 550"
	for _, member := range r.listMembers() {
		r.touchAccount(member)
		switch r.findDeliveryRefusal(member) {
		case "":
			able = append(able, member)
		case "RCPT: 450":
			refusal = "RCPT: 450"
		}
	}
	name, raw := r.composeMail(stranger)
	to := []string{groupAddress, strings.Replace(groupAddress, "@", "+tag@", 1)}
	answer := client.Deliver(r.node.SMTP, false, stranger, to, raw, patience)[0].Err

	isDeferred := strings.Contains(fmt.Sprint(answer), "RCPT: 45")
	// Notices count towards a quota, so the model does not know whether such a member is full.
	allHaveQuota := len(able) > 0 && !slices.ContainsFunc(able, func(a *account) bool { return a.quota == 0 })
	if len(able) > 0 {
		refusal = ""
	}
	o := unknown
	if !isDeferred || !allHaveQuota {
		var err error
		o, err = r.judgeAnswer(answer, refusal)
		if err != nil {
			return err
		}
	}
	if len(able) > 0 { // an unpaid member gets what another takes
		able = slices.DeleteFunc(r.listMembers(), (*account).isClosed)
	}
	for _, member := range able {
		if member.quota > 0 {
			member.addDelivered(name, unknown)
		} else {
			member.addDelivered(name, o)
		}
	}
	return r.verifyGroup()
}

// verifyGroup compares the members that the cluster lists with the model.
func (r *run) verifyGroup() error {
	output, err := r.pipeCommand("", "address", "group", "list", "--json")
	if err != nil {
		return err
	}
	var listed struct {
		Groups []struct{ Members []string }
	}
	err = json.Unmarshal([]byte(output), &listed)
	if err != nil {
		return err
	}
	// A closed account may be erased at any moment, or only look erased.
	var got, want []string
	for _, g := range listed.Groups {
		got = append(got, g.Members...)
	}
	for _, a := range r.accounts {
		if a.concealed || (a.isClosed() && !a.erased) {
			got = slices.DeleteFunc(got, func(address string) bool { return address == a.address })
		} else if !a.erased && slices.Contains(r.members, a.customer) {
			want = append(want, a.address)
		}
	}
	slices.Sort(want)
	if !slices.Equal(got, want) {
		return fmt.Errorf("the group has the members %q, but must have %q", got, want)
	}
	return nil
}
