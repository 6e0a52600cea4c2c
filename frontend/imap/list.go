package imap

import (
	"cmp"
	"slices"
	"strings"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Limits of one LIST: the bytes of a pattern besides its wildcards, which is more than any name
// has, and the total bytes of patterns with wildcards.
const (
	maxLiteral  = 2000
	maxPatterns = 8 << 10
)

// node is one name of the hierarchy: a mailbox, a subscribed name without one,
// or a name that only has inferiors.
type node struct {
	name, key  string             // key is sortKey of name
	box        *mailstore.Mailbox // nil if it does not exist
	owner      *lookup.Account    // of box
	rights     mailstore.Rights   // on box
	subscribed bool
	children   bool // has inferiors
	// subscribedBelow is set when an inferior is subscribed.
	subscribedBelow bool
	// unmatchedBelow is set when a subscribed inferior matches no pattern of the command.
	unmatchedBelow bool
	parent         *node
}

// asFound returns the mailbox of a node that has one.
func (n *node) asFound() *found { return &found{owner: n.owner, box: *n.box, rights: n.rights} }

// buildHierarchy returns the account's own names, those in others, and all their superiors,
// sorted.
func (c *call) buildHierarchy(others []found) ([]*node, error) {
	meter := c.s.budget.Meter(c.ctx)
	defer meter.Tick()
	a := c.s.account
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return nil, err
	}
	subs, err := a.Subscriptions()
	if err != nil {
		return nil, err
	}
	byName := make(map[string]*node, len(boxes)+8)
	var nodes []*node
	get := func(name string) *node {
		n := byName[name]
		if n == nil {
			n = &node{name: name, key: sortKey(name)}
			byName[name] = n
			nodes = append(nodes, n)
		}
		return n
	}
	for i := range boxes {
		n := get(boxes[i].Name)
		n.box = &boxes[i]
		n.owner = a
		n.rights = mailstore.AllRights
	}
	for i := range others {
		if n := get(others[i].box.Name); n.box == nil {
			n.box = &others[i].box
			n.owner = others[i].owner
			n.rights = others[i].rights
		}
	}
	for _, name := range subs {
		get(name).subscribed = true
	}
	// Append superiors while iterating, those of mailboxes first. A subscription can
	// name many levels that do not exist.
	for i := 0; i < len(nodes) && len(nodes) < c.s.srv.config().Limits.Names; i++ {
		if at := strings.LastIndexByte(nodes[i].name, '/'); at > 0 {
			get(nodes[i].name[:at])
		}
	}
	slices.SortFunc(nodes, func(a, b *node) int { return cmp.Compare(a.key, b.key) })
	linkSuperiors(nodes, byName)
	return nodes, nil
}

// linkSuperiors sets the parent of each sorted node, and what the parent has below it.
func linkSuperiors(nodes []*node, byName map[string]*node) {
	// Go backwards, so each name is complete before it updates its superior.
	for _, n := range slices.Backward(nodes) {
		if at := strings.LastIndexByte(n.name, '/'); at > 0 {
			up := byName[n.name[:at]]
			if up == nil {
				continue // there are too many
			}
			n.parent = up
			// Only mailboxes make a name a superior; a subscription alone does
			// not.
			up.children = up.children || n.box != nil || n.children
			up.subscribedBelow = up.subscribedBelow || n.subscribed || n.subscribedBelow
		}
	}
}

// syncHierarchy syncs and returns the hierarchy. It includes other users' mailboxes if a
// pattern may match them.
func (c *call) syncHierarchy(pats []string) ([]*node, error) {
	if !slices.ContainsFunc(pats, mayBeOther) {
		if _, err := c.sync(); err != nil {
			return nil, err
		}
		return c.buildHierarchy(nil)
	}
	stale, err := c.syncAll()
	if err != nil {
		return nil, err
	}
	if stale {
		return c.buildHierarchy(nil) // shares may have been revoked
	}
	others, err := c.listSharedMailboxes()
	if err != nil {
		return nil, err
	}
	return c.buildHierarchy(others)
}

// matchingNames returns the names that match any of the patterns.
func (c *call) matchingNames(pats []string) ([]*node, error) {
	nodes, err := c.syncHierarchy(pats)
	if err != nil {
		return nil, err
	}
	meter := c.s.budget.Meter(c.ctx)
	nodes = slices.DeleteFunc(nodes, func(n *node) bool {
		meter.Tick()
		if c.ctx.Err() == nil && matchAny(pats, n.name) {
			return false
		}
		for up := n.parent; n.subscribed && up != nil && !up.unmatchedBelow; up = up.parent {
			up.unmatchedBelow = true
		}
		return true
	})
	return nodes, c.ctx.Err()
}

// mayBeOther reports whether a pattern may match a name of the namespace of
// other users.
func mayBeOther(pat string) bool {
	fixed := pat
	if i := strings.IndexAny(pat, "*%"); i >= 0 {
		fixed = pat[:i]
	}
	if len(fixed) < len(otherUsers) {
		hasWildcard := fixed != pat
		return hasWildcard && strings.HasPrefix(otherUsers, fixed)
	}
	return fixed == otherUsers || strings.HasPrefix(fixed, otherUsers+"/")
}

// sortKey puts INBOX first and inferiors behind their superior.
func sortKey(name string) string {
	key := strings.ReplaceAll(name, "/", "\x01")
	if name == "INBOX" || strings.HasPrefix(name, "INBOX/") {
		return "\x00" + key
	}
	return key
}

// compilePatterns joins reference and patterns (RFC 9051 section 6.3.9): the
// reference is what the pattern begins with.
func compilePatterns(ref string, pats []string) ([]string, error) {
	out := make([]string, 0, len(pats))
	octets := 0
	ref, possible := simplifyPattern(ref)
	if !possible {
		return nil, nil
	}
	for _, p := range pats {
		p, possible = simplifyPattern(imapwire.CanonicalName(ref + p))
		if !possible {
			continue
		}
		if strings.ContainsAny(p, "*%") {
			octets += len(p)
		}
		if octets > maxPatterns {
			return nil, no(goimap.ResponseCodeLimit, "Too many patterns")
		}
		out = append(out, p)
		wildcard := strings.IndexAny(p, "*%")
		if wildcard == len("INBOX") && strings.EqualFold(p[:wildcard], "INBOX") {
			// INBOX is case-insensitive, but the pattern may also match other names.
			out = append(out, "INBOX"+p[wildcard:])
		}
	}
	return out, nil
}

// simplifyPattern reduces each run of wildcards to one. It returns false if the pattern is too
// long for any name.
func simplifyPattern(pat string) (string, bool) {
	out := make([]byte, 0, min(len(pat), 2*maxLiteral+1))
	literal := 0
	for i := 0; i < len(pat) && literal <= maxLiteral; i++ {
		c := pat[i]
		last := len(out) - 1
		switch {
		case c != '*' && c != '%':
			out = append(out, c)
			literal++
		case last < 0 || (out[last] != '*' && out[last] != '%'):
			out = append(out, c)
		case c == '*':
			out[last] = c
		}
	}
	return string(out), literal <= maxLiteral
}

func matchAny(pats []string, name string) bool {
	for _, p := range pats {
		if matchPattern(p, name) {
			return true
		}
	}
	return false
}

// matchPattern matches a name: "*" stands for anything, "%" for anything
// without the hierarchy separator. Its work is bounded by the product of the
// lengths.
func matchPattern(pat, name string) bool {
	wildcard := strings.IndexAny(pat, "*%")
	if wildcard < 0 {
		return pat == name
	}
	name, ok := strings.CutPrefix(name, pat[:wildcard])
	if !ok {
		return false
	}

	// matched[j] is set if the pattern so far matches name[:j].
	var buf [256]bool
	matched := buf[:]
	if len(name)+1 > len(matched) {
		matched = make([]bool, len(name)+1)
	}
	matched[0] = true
	for i := wildcard; i < len(pat); i++ {
		advanceMatch(matched, name, pat[i])
	}
	return matched[len(name)]
}

// advanceMatch updates which prefixes of name are matched after one more byte of the pattern.
func advanceMatch(matched []bool, name string, c byte) {
	if c == '*' || c == '%' {
		// A wildcard keeps each match, and extends it as far as it may.
		for j := range len(name) {
			if matched[j] && (c == '*' || name[j] != '/') {
				matched[j+1] = true
			}
		}
		return
	}
	// Any other byte moves a match on by one. Go backwards, so that none moves twice.
	for j := len(name); j > 0; j-- {
		matched[j] = matched[j-1] && name[j-1] == c
	}
	matched[0] = false
}

// cmdList is LIST of RFC 9051 section 6.3.9, RFC 5258, RFC 5819 and RFC 6154.
func cmdList(c *call) error {
	l := c.args.ListArgs()
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	if l.Metadata != nil {
		var err error
		l.Metadata, err = cleanEntries(l.Metadata)
		if err != nil {
			return err
		}
	}
	if len(l.Patterns) == 1 && l.Patterns[0] == "" && !l.Extended {
		// Asked for the separator and the root of the reference.
		s.w.Untagged(`LIST (\Noselect) "/" ""`).CRLF()
		return nil
	}
	pats, err := compilePatterns(l.Reference, l.Patterns)
	if err != nil {
		return err
	}
	nodes, err := c.matchingNames(pats)
	if err != nil {
		return err
	}
	for _, n := range nodes {
		if err := c.ctx.Err(); err != nil {
			return err
		}
		if err := s.listNode(n, &l); err != nil {
			return err
		}
	}
	return nil
}

// listNode writes the responses of LIST for one name, if the options select it.
func (s *clientSession) listNode(n *node, l *imapwire.List) error {
	// RFC 5258 section 3.5: a name that is not subscribed is listed only for an inferior
	// that is not listed itself.
	childInfo := l.Subscribed && l.RecursiveMatch && n.subscribedBelow
	selected := !l.Subscribed || n.subscribed
	if !selected && !(childInfo && n.unmatchedBelow) {
		return nil
	}
	if l.SpecialUse && (n.box == nil || n.box.SpecialUse == 0) {
		return nil
	}
	if n.box == nil && !n.children && !l.Subscribed {
		return nil // subscribed, but does not exist
	}
	s.writeListResponse("LIST", n, l, childInfo)
	if n.box == nil || !selected { // RFC 5819 section 3
		return nil
	}
	return s.writeReturnOptions(n, l)
}

// writeReturnOptions writes the further responses that LIST asks for about a mailbox, as far as the
// user's rights allow.
func (s *clientSession) writeReturnOptions(n *node, l *imapwire.List) error {
	if l.Rights && n.rights&anyRight != 0 {
		s.reportRights(n.name, n.rights) // RFC 8440
	}
	if !n.rights.Has(mailstore.RightRead) {
		return nil
	}
	if l.Status != nil {
		if err := s.writeStatus(n.asFound(), l.Status); err != nil {
			return err
		}
	}
	if l.Metadata != nil {
		if err := s.listMetadata(n.asFound(), l.Metadata); err != nil {
			return err
		}
	}
	return nil
}

func (s *clientSession) writeListResponse(what string, n *node, l *imapwire.List, childInfo bool) {
	s.writeListHead(what, n, l)
	if childInfo {
		s.w.Raw(` (CHILDINFO ("SUBSCRIBED"))`)
	}
	s.w.CRLF()
}

// writeListHead writes a LIST response without its extended items and line end.
func (s *clientSession) writeListHead(what string, n *node, l *imapwire.List) {
	w := s.w
	w.Untagged(what).SP().Open()
	if n.box == nil {
		// RFC 5258 section 3: \NonExistent implies \Noselect; plain RFC 3501
		// clients know only the latter.
		if l.Extended || s.rev2 {
			w.Attr(goimap.MailboxAttrNonExistent)
		} else {
			w.Attr(goimap.MailboxAttrNoSelect)
		}
	}
	if n.subscribed && (l.Subscribed || l.ReturnSubscribed) {
		w.Attr(goimap.MailboxAttrSubscribed)
	}
	if n.children {
		w.Attr(goimap.MailboxAttrHasChildren)
	} else {
		w.Attr(goimap.MailboxAttrHasNoChildren)
	}
	if n.box != nil {
		// RFC 6154 section 2 allows them in any LIST, and clients that never
		// ask look for them.
		for _, u := range specialUses {
			if n.box.SpecialUse&u.bit != 0 {
				w.Attr(u.name)
			}
		}
	}
	w.Close().Raw(` "/" `).Mailbox(n.name)
}

// cmdLsub implements RFC 3501 section 6.3.9.
func cmdLsub(c *call) error {
	c.args.SP()
	ref := c.args.ListReference()
	c.args.SP()
	pat := c.args.ListMailbox()
	if err := c.args.End(); err != nil {
		return err
	}
	pats, err := compilePatterns(ref, []string{pat})
	if err != nil {
		return err
	}
	nodes, err := c.matchingNames(pats)
	if err != nil {
		return err
	}
	for _, n := range nodes {
		switch {
		case n.subscribed:
			var attr goimap.MailboxAttr
			if n.box == nil {
				attr = goimap.MailboxAttrNoSelect
			}
			c.s.w.Untagged("LSUB (" + string(attr) + `) "/" `).Mailbox(n.name).CRLF()
		case n.subscribedBelow && strings.HasSuffix(pat, "%"):
			// Listed because of an inferior that "%" does not match.
			c.s.w.Untagged(`LSUB (\Noselect) "/" `).Mailbox(n.name).CRLF()
		}
	}
	return nil
}
