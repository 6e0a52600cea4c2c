package zone

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"blitiri.com.ar/go/spf"
)

// judgeSPF returns what is wrong with a name's SPF records, and a record that repairs it
// and keeps the operator's other senders.
func (v *view) judgeSPF(want Record, texts []string) (problem, repaired string, optional bool) {
	wanted := strings.Fields(want.Value)
	ours := wanted[1 : len(wanted)-1] // without the version and "all"
	kept, last, stale := v.cluster.selectTerms(wanted, texts)

	// No mechanism but "all" matches the zero address, so every lookup is counted.
	forStrangers, fault := v.evaluateSPF(want.Name, texts[0], netip.Addr{})
	missing, absent, senderFault := v.findMissingTerms(want.Name, texts[0], ours, kept)
	if fault == nil {
		fault = senderFault
	}

	kept = slices.DeleteFunc(kept, func(term string) bool { return slices.Contains(missing, term) })
	if len(texts) > 1 {
		missing = slices.DeleteFunc(slices.Clone(ours), func(term string) bool { return slices.Contains(kept, term) })
	}
	repaired = strings.Join(slices.Concat([]string{"v=spf1"}, missing, kept, []string{last}), " ")
	switch {
	case len(texts) > 1:
		return fmt.Sprintf("there are %d SPF records, and there must be one", len(texts)), repaired, false
	case fault != nil:
		if _, err := v.evaluateSPF(want.Name, repaired, netip.Addr{}); err != nil {
			repaired = want.Value
		}
		return fault.Error(), repaired, false
	case forStrangers == spf.Pass:
		return "SPF lets everybody send (+all)", repaired, false
	case len(missing) > 0:
		return "SPF does not allow our address " + strings.Join(absent, ", "), repaired, v.cluster.Relayed
	case stale.IsValid():
		// In a domain's own record, the address may now be that of another sender.
		return stale.String() + " is no longer the address of a node", repaired, want.Name == v.zone.Domain
	}
	return "", repaired, false
}

// selectTerms returns the terms of published SPF records that a repair keeps, and the "all" term
// that ends it. If the records name an address that no node has any more, stale is that address.
func (c *Cluster) selectTerms(wanted, texts []string) (kept []string, last string, stale netip.Addr) {
	isStale := func(a netip.Addr) bool {
		return slices.Contains(listSenders(c.Former), a) && !slices.Contains(listSenders(c.Hosts), a)
	}
	last = wanted[len(wanted)-1]
	for _, text := range texts {
		for _, term := range strings.Fields(strings.ToLower(text)) {
			t, err := parseTerm(term)
			if err != nil || term == "v=spf1" || slices.Contains(kept, term) {
				continue
			}
			switch {
			case t.name == "all":
				if t.qualifier != '+' {
					last = term
				}
			case t.name == "redirect":
				kept = append(kept, "include:"+t.domain)
			case t.network.IsSingleIP() && isStale(t.network.Addr()):
				stale = t.network.Addr()
			case t.qualifier == '+' || !slices.Contains(wanted, term[1:]):
				kept = append(kept, term)
			}
		}
	}
	return kept, last, stale
}

// findMissingTerms returns those of our terms whose addresses a name's SPF record does not allow,
// and those addresses. fault is the first error that a receiver would meet for one of them.
func (v *view) findMissingTerms(name, text string, ours, kept []string) (missing, absent []string, fault error) {
	for _, term := range ours {
		addrs := v.listTermAddresses(term)
		refused, err := v.findRefusedAddresses(name, text, addrs)
		if fault == nil {
			fault = err
		}
		// If the lookup of the nodes' names has failed, only the term itself can be looked for.
		if len(addrs) == 0 && !slices.Contains(kept, term) {
			refused = []string{"(" + term + ")"}
		}
		if len(refused) > 0 {
			missing = append(missing, term)
			absent = append(absent, refused...)
		}
	}
	return missing, absent, fault
}

// listTermAddresses returns the addresses that one of our terms stands for.
func (v *view) listTermAddresses(text string) []netip.Addr {
	t, err := parseTerm(text)
	if err != nil || !t.network.IsValid() {
		return listSenders(v.cluster.Hosts)
	}
	return []netip.Addr{t.network.Addr()}
}

// findRefusedAddresses returns those of addrs that a name's SPF record does not allow, and the first
// error that a receiver would meet. A domain that allows one of them is marked as in use.
func (v *view) findRefusedAddresses(name, text string, addrs []netip.Addr) (refused []string, fault error) {
	for _, addr := range addrs {
		result, err := v.evaluateSPF(name, text, addr)
		if result == spf.Pass {
			v.inUse = v.inUse || name == v.zone.Domain
			continue
		}
		refused = append(refused, addr.String())
		if fault == nil {
			fault = err
		}
	}
	return refused, fault
}

// term is a mechanism or modifier of SPF (RFC 7208 section 12).
type term struct {
	text         string
	qualifier    byte
	name, domain string
	network      netip.Prefix
}

// parseTerm reads one term in lower case. A modifier other than redirect gets no name.
func parseTerm(text string) (term, error) {
	t := term{text: text, qualifier: '+'}
	i := strings.IndexAny(text, "=:/")
	isModifier := i > 0 && text[i] == '=' && text[0] >= 'a' && text[0] <= 'z'
	if isModifier {
		t.domain = text[i+1:]
		if text[:i] == "redirect" {
			t.name = "redirect"
		}
		return t, nil
	}
	if !t.parseMechanism(text) {
		return term{}, fmt.Errorf("SPF has the invalid term %.40q", text)
	}
	return t, nil
}

// parseMechanism reads "[qualifier]name[:domain][/bits4][//bits6]" and reports whether it is valid.
func (t *term) parseMechanism(text string) bool {
	if text != "" && strings.IndexByte("+-~?", text[0]) >= 0 {
		t.qualifier = text[0]
		text = text[1:]
	}
	text, bits6, has6 := strings.Cut(text, "//")
	text, bits4, has4 := strings.Cut(text, "/")
	t.name, t.domain, _ = strings.Cut(text, ":")
	switch t.name {
	case "ip4", "ip6":
		return !has6 && t.parseNetwork(bits4, has4) // one slash precedes the length in both families
	case "a", "mx":
		return (!has4 || isPrefixLength(bits4, 32)) && (!has6 || isPrefixLength(bits6, 128))
	case "include", "exists":
		return strings.ContainsAny(t.domain, ".%")
	case "all", "ptr":
		return true
	default:
		return false
	}
}

// parseNetwork sets the network of an ip4 or ip6 term and reports whether it is valid. A term that
// allows every address becomes "all".
func (t *term) parseNetwork(bits string, hasBits bool) bool {
	isIPv4 := t.name == "ip4"
	if !hasBits {
		bits = "128"
		if isIPv4 {
			bits = "32"
		}
	}
	network, err := netip.ParsePrefix(t.domain + "/" + bits)
	if err != nil || network.Addr().Is4() != isIPv4 {
		return false
	}
	t.network = network
	if network.Bits() == 0 && t.qualifier == '+' {
		t.name = "all"
	}
	return true
}

func isPrefixLength(text string, longest int) bool {
	bits, err := strconv.Atoi(text)
	return err == nil && bits <= longest
}

// parseSPF returns the terms of a name's SPF record in the order of evaluation: the mechanisms,
// and then any redirect.
func parseSPF(name, text string) ([]term, error) {
	text = strings.ToLower(text)
	if !strings.HasPrefix(text+" ", "v=spf1 ") {
		return nil, errors.New("the SPF record of " + name + " must begin with v=spf1 and a space")
	}
	var mechanisms, redirect []term
	for _, field := range strings.Fields(text)[1:] {
		t, err := parseTerm(field)
		if err != nil {
			return nil, err
		}
		if t.name == "redirect" {
			redirect = []term{t}
		} else if t.name != "" {
			mechanisms = append(mechanisms, t)
		}
	}
	return append(mechanisms, redirect...), nil
}
