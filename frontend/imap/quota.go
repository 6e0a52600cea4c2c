package imap

import (
	"slices"
	"strconv"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// quotaRoot is the name of the one quota root an account with limits has; an
// account without limits has none (RFC 9208 section 3.2).
const quotaRoot = ""

// storageUnit is the unit of STORAGE in bytes (RFC 9208 section 5.1).
const storageUnit = 1024

// readQuota returns what an account uses and whether anything of it is limited.
func readQuota(a *lookup.Account) (lookup.Quota, bool, error) {
	q, err := a.Quota()
	return q, q.LimitBytes != 0 || q.LimitMessages != 0, err
}

// rootOf returns the quota root of an account. Another user's root is named after that
// owner, whose quota applies.
func (s *clientSession) rootOf(a *lookup.Account) string {
	if !s.isShared(a) {
		return quotaRoot
	}
	return otherUsers + "/" + a.Address()
}

// cmdGetQuota implements RFC 9208 section 4.1.1.
func cmdGetQuota(c *call) error {
	c.args.SP()
	root := string(c.args.Astring())
	if err := c.args.End(); err != nil {
		return err
	}
	if _, err := c.syncAll(); err != nil {
		return err
	}
	owners, err := c.s.sharingOwners(c.ctx)
	if err != nil {
		return err
	}
	for _, a := range append(owners, c.s.account) {
		if c.s.rootOf(a) != root {
			continue
		}
		readable, err := mayRead(a)
		if err != nil {
			return err
		}
		if !readable {
			break
		}
		q, limited, err := readQuota(a)
		if err != nil {
			return err
		}
		if limited {
			c.s.reportQuota(root, &q)
			return nil
		}
	}
	return no(goimap.ResponseCodeNonExistent, "No such quota root")
}

// cmdGetQuotaRoot implements RFC 9208 section 4.1.2. The mailbox need not exist.
func cmdGetQuotaRoot(c *call) error {
	name, err := c.readMailboxName()
	if err != nil {
		return err
	}
	if _, err := c.sync(); err != nil {
		return err
	}
	a := c.s.account
	if isOther(name) {
		f, err := c.findMailbox(name, mailstore.RightRead)
		if err != nil {
			return err
		}
		a = f.owner
	}
	q, limited, err := readQuota(a)
	if err != nil {
		return err
	}
	root := c.s.rootOf(a)
	w := c.s.w
	w.Untagged("QUOTAROOT ").Mailbox(name)
	if limited {
		w.SP().String(root)
	}
	w.CRLF()
	if limited {
		c.s.reportQuota(root, &q)
	}
	return nil
}

// mayRead reports whether the user may read any mailbox of an account.
func mayRead(a *lookup.Account) (bool, error) {
	if _, shared := a.Actor(); !shared {
		return true, nil
	}
	all, err := a.Granted()
	return slices.ContainsFunc(all, func(g lookup.Granted) bool { return g.Rights.Has(mailstore.RightRead) }), err
}

// maxResources bounds the resources of one SETQUOTA.
const maxResources = 50

// cmdSetQuota implements RFC 9208 section 4.1.3. Only the operator may set limits.
func cmdSetQuota(c *call) error {
	a := c.args
	a.SP()
	a.Astring()
	a.SP()
	n := 0
	a.List(func() {
		a.Atom()
		a.SP()
		a.Number64()
		n++
		if n > maxResources {
			a.Fail("too many resources")
		}
	})
	if err := a.End(); err != nil {
		return err
	}
	return no(goimap.ResponseCodeNoPerm, "Quotas are set by the operator")
}

// reportQuota writes a QUOTA response (RFC 9208 section 4.2.1) for the limited
// resources.
func (s *clientSession) reportQuota(root string, q *lookup.Quota) {
	out := append(s.w.Buf(), "* QUOTA "...)
	out = imapwire.AppendString(out, root, s.utf8)
	sep := " ("
	put := func(name string, used, limit uint64) {
		out = append(append(append(out, sep...), name...), ' ')
		out = strconv.AppendUint(out, used, 10)
		out = append(out, ' ')
		out = strconv.AppendUint(out, limit, 10)
		sep = " "
	}
	if q.LimitBytes != 0 {
		// Round so that usage over the limit also appears over the limit.
		limit := q.LimitBytes / storageUnit
		put("STORAGE", (q.UsedBytes+storageUnit-1)/storageUnit, limit)
	}
	if q.LimitMessages != 0 {
		put("MESSAGE", q.UsedMessages, q.LimitMessages)
	}
	s.w.SetBuf(append(out, ")\r\n"...))
}
