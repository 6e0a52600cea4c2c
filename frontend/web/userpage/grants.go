package userpage

import (
	"strconv"

	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// The rights (RFC 4314 section 2.1) that the page offers. Neither lets the other user share further.
const (
	readRights  = "lr"
	writeRights = "lrswite"
)

func loadGrants(q *request) (any, error) {
	grants, err := q.Access.ListGrants(q.ctx, q.User)
	if err != nil {
		return nil, err
	}
	_, connections, _, err := q.Provision.Directory.Clients.List(q.ctx, session.Filter{Account: q.User.Account.ID()})
	if err != nil {
		return nil, err
	}
	return struct {
		Grants      []access.ListedGrant
		Connections int
	}{grants, connections}, nil
}

func shareMailbox(q *request) error {
	letters := readRights
	if q.r.PostForm.Has("write") {
		letters = writeRights
	}
	rights, _ := lookup.ParseRights(letters) // both constants are valid
	return q.Access.ShareMailbox(q.ctx, q.User, q.readField("mailbox"), q.readField("user"), rights)
}

func endShare(q *request) error {
	box, err := strconv.ParseUint(q.readField("box"), 10, 32)
	if err != nil || box == 0 {
		return errForm
	}
	grantee, err := strconv.ParseUint(q.readField("grantee"), 16, 64)
	if err != nil {
		return errForm
	}
	return q.Access.EndShare(q.ctx, q.User, mailstore.MailboxID(box), mailstore.AccountID(grantee))
}

func cancelLink(q *request) error { return q.Access.CancelLink(q.ctx, q.User) }
