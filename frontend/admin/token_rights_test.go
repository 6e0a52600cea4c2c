package admin

import (
	"errors"
	"fmt"
	"path"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/sweep"
	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	cleo       = "cleo@example.org"
	aboutCleo  = `{"address":"cleo@example.org"}`
	inviteCleo = `{"address":"cleo@example.org","invite":true,"customer":"1"}`
)

// isOpen reports whether a password link works.
func (r *remote) isOpen(link any) bool {
	r.Helper()
	_, err := r.srv.c.Access.OpenLink(r.Context(), path.Base(fmt.Sprint(link)))
	if err != nil && !errors.Is(err, access.ErrNoLink) {
		r.Fatal(err)
	}
	return err == nil
}

func TestInvitationGoesOnlyToItsToken(t *testing.T) {
	r := newRemote(t)
	billing, other := r.addToken(0, token.Accounts), r.addToken(0, token.Accounts, token.Read)
	testkit.Must(r.srv.AddAccount(t.Context(), &adminpb.AddAccountRequest{Address: "bo@example.org", Invite: true}))
	r.want("ok", billing, "SetTerms", `{"address":"bo@example.org","customer":"2"}`)
	if a := r.want("ok", billing, "AddAccount", `{"address":"bo@example.org","invite":true,"customer":"2"}`); a["link"] != nil {
		t.Error("a token gets a link to the operator's account")
	}
	link := r.want("ok", billing, "AddAccount", inviteCleo)["link"]
	if a := r.want("ok", other, "AddAccount", inviteCleo); a["link"] != nil {
		t.Error("a token gets a link to another token's account")
	}
	if a := r.want("ok", billing, "AddAccount", inviteCleo); a["link"] != link || !r.isOpen(link) {
		t.Error("the repeated call does not return the open link")
	}
	own, err := r.srv.ResetAccount(t.Context(), &adminpb.ResetAccountRequest{Address: cleo})
	testkit.Must(own, err)
	if a := r.want("ok", billing, "AddAccount", inviteCleo); a["link"] != nil || r.isOpen(link) || !r.isOpen(own.Link) {
		t.Error("the operator's link does not take the place of the token's")
	}
}

func TestLinkEndsWithItsToken(t *testing.T) {
	ends := map[string]func(*remote){
		"expiry": func(r *remote) { r.Advance(time.Hour) },
		"revocation": func(r *remote) {
			testkit.Must(r.srv.c.Tokens.Revoke(r.Context(), "accounts.reset"))
			r.addToken(0, token.Accounts, token.Reset) // it has the same name
		},
		"new postmaster": func(r *remote) {
			i, err := r.Lookup.AccountByAddress(cleo)
			testkit.NoError(t, errors.Join(err, r.Commit.SetPostmaster(r.Context(), i.ID)))
		},
	}
	for name, end := range ends {
		for kind, reset := range map[string]string{"invitation": "", "reset": aboutCleo, "stolen": `{"address":"cleo@example.org","stolen":true}`} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				r := newRemote(t)
				secret := r.addToken(time.Hour, token.Accounts, token.Reset)
				link := r.want("ok", secret, "AddAccount", inviteCleo)["link"]
				if reset != "" {
					// The token must not get hold of the operator's link.
					testkit.Must(r.srv.ResetAccount(t.Context(), &adminpb.ResetAccountRequest{Address: cleo}))
					link = r.want("ok", secret, "ResetAccount", reset)["link"]
				}
				if !r.isOpen(link) {
					t.Fatal("the link does not work")
				}
				if end(r); r.isOpen(link) {
					t.Error("the link still works")
				}
			})
		}
	}
}

func TestStoredMailVoidsTokenInvitation(t *testing.T) {
	raw := []byte("Subject: old\r\n\r\n")
	for name, store := range map[string]func(*remote){
		"import": func(r *remote) {
			operator := socket(r.T, r.Stack)
			testkit.Must(operator.BeginImport(r.Context(), &adminpb.BeginImportRequest{Address: cleo, Source: "old"}))
			testkit.Must(operator.OpenImport(r.Context(), &adminpb.OpenImportRequest{Address: cleo, Mailbox: "INBOX", UidValidity: 7}))
			st, err := operator.ImportMessages(r.Context())
			testkit.NoError(t, err)
			for _, q := range []*adminpb.ImportMessagesRequest{
				{Part: &adminpb.ImportMessagesRequest_Target_{Target: &adminpb.ImportMessagesRequest_Target{Address: cleo, Mailbox: "INBOX", KeepUids: true}}},
				{Part: &adminpb.ImportMessagesRequest_Message_{Message: &adminpb.ImportMessagesRequest_Message{Uid: 1, Size: uint32(len(raw))}}},
				{Part: &adminpb.ImportMessagesRequest_Octets{Octets: raw}},
			} {
				testkit.NoError(t, st.Send(q))
			}
			testkit.Must(st.CloseAndReceive())
		},
		"restore": func(r *remote) {
			testkit.NoError(t, restoreMessages(r.T, r.Stack, cleo, "INBOX", &migrate.Message{Raw: raw}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRemote(t)
			link := r.want("ok", r.addToken(0, token.Accounts), "AddAccount", inviteCleo)["link"]
			if store(r); r.isOpen(link) {
				t.Error("the token's link opens the stored mail")
			}
		})
	}
}

func TestTokenCannotUndoOperator(t *testing.T) {
	for _, calls := range [][2]string{{"SuspendAccount", "ResumeAccount"}, {"CloseAccount", "ReopenAccount"}} {
		t.Run(calls[0], func(t *testing.T) {
			r := newRemote(t)
			secret := r.addToken(0, token.Scopes...)
			r.AddAccount(cleo, "secret")
			r.want("ok", secret, calls[0], aboutCleo)
			r.want("ok", secret, calls[1], aboutCleo)
			r.want("ok", secret, calls[0], aboutCleo)
			if calls[0] == "SuspendAccount" {
				testkit.Must(r.srv.SuspendAccount(t.Context(), &adminpb.SuspendAccountRequest{Address: cleo}))
			} else {
				testkit.Must(r.srv.CloseAccount(t.Context(), &adminpb.CloseAccountRequest{Address: cleo}))
			}
			r.want("failed_precondition", secret, calls[1], aboutCleo)
			r.want("ok", secret, calls[0], aboutCleo) // that does not make it the token's own
			r.want("failed_precondition", secret, calls[1], aboutCleo)
		})
	}
}

// A shorter undelete time drops hidden mail at once.
func TestTokenKeepsUndeleteTimeOfHiddenMail(t *testing.T) {
	const keep = 72 * time.Hour
	r := newRemote(t)
	r.srv.c.Provision.Settings.Clock = func() (time.Time, string) { return r.Now(), "" }
	secret, a := r.addToken(0, token.Accounts), r.Account(cleo, "secret")
	testkit.Must(r.srv.c.Provision.Plans.SetPlan(t.Context(), "gold", func(p *lookup.Plan) { p.Undelete = keep }))
	testkit.Must(r.srv.c.Provision.Plans.SetPlan(t.Context(), "basic", func(*lookup.Plan) {}))
	wantTime := func(when string, want time.Duration) {
		t.Helper()
		testkit.Must(sweep.New(r.srv.c.Provision, r.srv.c.Billing).Sweep(t.Context()))
		if hidden, err := a.ReadUndelete(); err != nil || hidden.Keep != want {
			t.Fatalf("%s, the undelete time is %v, %v; want %v", when, hidden.Keep, err, want)
		}
	}
	for _, plan := range []string{"gold", "basic", "none"} {
		r.want("ok", secret, "SetTerms", `{"address":"cleo@example.org","plan":"`+plan+`"}`)
		wantTime("with the plan "+plan, keep)
	}
	testkit.NoError(t, r.srv.c.Provision.Closures.PauseErasure(t.Context()))
	r.Advance(keep + time.Minute)
	wantTime("during the pause", keep)
	testkit.NoError(t, r.srv.c.Provision.Closures.ResumeErasure(t.Context()))
	wantTime("afterwards", 0)
}
