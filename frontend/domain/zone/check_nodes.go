package zone

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	wire "github.com/miekg/dns"
)

// checkFormer names the records that remain under the names of evicted nodes.
func (v *view) checkFormer(wanted []Record) {
	former := map[string][]string{}
	for _, h := range v.cluster.Former {
		for _, a := range h.Addrs {
			former[h.Name] = append(former[h.Name], a.String())
		}
		for _, s := range h.Senders {
			former[s.Name] = append(former[s.Name], s.Address.String(), formatTerm(s.Address), "include:"+v.cluster.spfName())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(former)) {
		if name == "" || slices.ContainsFunc(wanted, func(r Record) bool { return r.Name == name }) {
			continue
		}
		v.run(name, "A", Optional, func() { v.checkFormerName(name, former[name]) })
	}
}

// checkFormerName reports the records of a name that still have one of a former node's values.
func (v *view) checkFormerName(name string, values []string) {
	isFormer := func(field string) bool { return slices.Contains(values, field) }
	var left []wire.RR
	for _, kind := range []uint16{wire.TypeA, wire.TypeAAAA, wire.TypeTXT} {
		for _, rr := range v.get(name, kind) {
			if slices.ContainsFunc(strings.Fields(formatValue(rr)), isFormer) {
				left = append(left, rr)
			}
		}
	}
	if len(left) == 0 {
		return
	}
	left = append(left, v.get(name, wire.TypeCAA)...)
	v.report(Finding{
		Name:     name,
		Type:     "A",
		Problem:  "no node has this name any more",
		Remove:   listLines(left...),
		Optional: true,
	})
}

// checkReverse checks that each sending address has the PTR record of its EHLO name.
func (v *view) checkReverse() {
	for _, h := range v.cluster.Hosts {
		for _, s := range h.Senders {
			reverse, err := wire.ReverseAddr(s.Address.String())
			if err != nil || s.Name == "" || v.cluster.Relayed || s.Address.IsLoopback() {
				continue
			}
			want := Record{Name: plainName(reverse), Type: "PTR", Value: s.Name + ".", TTL: defaultTTL}
			v.run(want.Name, "PTR", Required, func() {
				found, _ := v.resolve(want.Name, wire.TypePTR)
				if slices.Contains(listValues(found), want.Value) || (len(found) == 0 && s.Address.IsPrivate()) {
					return
				}
				problem := fmt.Sprintf(
					"the reverse name of %s is not %s; set it where you rent the address", s.Address, s.Name)
				v.report(Finding{
					Name:    want.Name,
					Type:    "PTR",
					Problem: problem,
					Remove:  listLines(found...),
					Add:     []string{want.String()},
				})
			})
		}
	}
}
