package imap

import (
	"errors"
	"maps"
	"slices"
	"strings"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// resolveGrantee resolves an ACL identifier, which may be any address of an account but an alias
// that its user made: GETACL would reveal who is behind it. No other identifiers are supported.
func (c *call) resolveGrantee(identifier string) (mailstore.AccountID, error) {
	switch {
	case identifier == "anyone":
		return 0, no(goimap.ResponseCodeNoPerm, "Sharing with all users is not supported")
	case strings.HasPrefix(identifier, "-"):
		// RFC 4314 section 2 makes negative rights optional.
		return 0, no(goimap.ResponseCodeNoPerm, "Negative rights are not supported")
	}
	local, domain, ok := address.Split(identifier)
	if !ok {
		return 0, no(goimap.ResponseCodeCannot, "The identifier must be a user's address")
	}
	ctx, cancel := c.quorumContext()
	defer cancel()
	id, err := c.s.srv.config().Lookup.FindGrantee(ctx, local, domain)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return 0, no(goimap.ResponseCodeCannot, "No such user")
	}
	return id, err
}

// cmdSetACL implements RFC 4314 section 3.1.
func cmdSetACL(c *call) error {
	a := c.args.SetACL()
	if err := c.args.End(); err != nil {
		return err
	}
	rights, ok := lookup.ParseRights(a.Rights)
	if !ok {
		return &imapwire.SyntaxError{Text: "No such right"}
	}
	mode := commit.Set
	switch a.Mode {
	case goimap.StoreFlagsAdd:
		mode = commit.Add
	case goimap.StoreFlagsDel:
		mode = commit.Remove
	}
	return c.setACL(a.Mailbox, a.Identifier, mode, rights)
}

// cmdDeleteACL implements RFC 4314 section 3.2.
func cmdDeleteACL(c *call) error {
	name, identifier := c.args.ACLName()
	if err := c.args.End(); err != nil {
		return err
	}
	return c.setACL(name, identifier, commit.Set, 0)
}

func (c *call) setACL(name, identifier string, mode commit.Mode, rights mailstore.Rights) error {
	// An outdated name would share another mailbox.
	if err := c.syncOwner(c.s.account); err != nil {
		return err
	}
	f, err := c.findMailbox(name, mailstore.RightAdminister)
	if err != nil {
		return err
	}
	who, err := c.resolveGrantee(identifier)
	if err != nil {
		return err
	}
	if who == f.owner.ID() {
		// The owner has all rights, and keeps them (LISTRIGHTS says so).
		removesNone := mode == commit.Remove && rights == 0
		setsAll := mode == commit.Set && rights == mailstore.AllRights
		if mode == commit.Add || removesNone || setsAll {
			return nil
		}
		return no(goimap.ResponseCodeNoPerm, "The owner keeps all rights")
	}
	err = c.s.srv.config().Commit.SetACL(c.ctx, f.owner, f.box.ID, who, mode, rights)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return no(goimap.ResponseCodeCannot, "No such user")
	}
	return err
}

// cmdGetACL implements RFC 4314 section 3.3.
func cmdGetACL(c *call) error {
	name, err := c.readMailboxName()
	if err != nil {
		return err
	}
	if _, err := c.sync(); err != nil {
		return err
	}
	f, err := c.findMailbox(name, mailstore.RightAdminister)
	if err != nil {
		return err
	}
	acl, err := f.owner.ACL(f.box.ID)
	if err != nil {
		return err
	}
	rights := map[string]mailstore.Rights{}
	for i := range acl {
		a, err := c.s.srv.config().Lookup.Open(c.ctx, acl[i].Account)
		if errors.Is(err, mailstore.ErrNoAccount) {
			continue // omit closed accounts
		}
		if err != nil {
			return err
		}
		rights[a.Address()] = acl[i].Rights
	}
	w := c.s.w
	w.Untagged("ACL ").Mailbox(name).SP().Astring(f.owner.Address()).SP().Raw(lookup.FormatRights(mailstore.AllRights))
	for _, address := range slices.Sorted(maps.Keys(rights)) {
		w.SP().Astring(address).SP().Raw(lookup.FormatRights(rights[address]))
	}
	w.CRLF()
	return nil
}

// cmdListRights implements RFC 4314 section 3.4. Rights are not tied to each other.
func cmdListRights(c *call) error {
	name, identifier := c.args.ACLName()
	if err := c.args.End(); err != nil {
		return err
	}
	f, err := c.findMailbox(name, mailstore.RightAdminister)
	if err != nil {
		return err
	}
	required, optional := `""`, ""
	if identifier != "anyone" && !strings.HasPrefix(identifier, "-") {
		who, err := c.resolveGrantee(identifier)
		if err != nil {
			return err
		}
		if who == f.owner.ID() {
			required = lookup.FormatRights(mailstore.AllRights)
		} else {
			optional = lookup.FormatRights(mailstore.AllRights)
		}
	}
	w := c.s.w
	w.Untagged("LISTRIGHTS ").Mailbox(name).SP().Astring(identifier).SP().Raw(required)
	for _, r := range optional {
		w.SP().Raw(string(r))
	}
	w.CRLF()
	return nil
}

// cmdMyRights implements RFC 4314 section 3.5.
func cmdMyRights(c *call) error {
	name, err := c.readMailboxName()
	if err != nil {
		return err
	}
	if _, err := c.sync(); err != nil {
		return err
	}
	f, err := c.findMailbox(name, 0)
	if err != nil {
		return err
	}
	if f.rights&anyRight == 0 {
		return mailstore.ErrNoMailbox
	}
	c.s.reportRights(name, f.rights)
	return nil
}

// reportRights writes a MYRIGHTS response.
func (s *clientSession) reportRights(name string, r mailstore.Rights) {
	s.w.Untagged("MYRIGHTS ").Mailbox(name).SP().Raw(lookup.FormatRights(r)).CRLF()
}
