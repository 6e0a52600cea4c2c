package admin

import (
	"errors"
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/token"
)

// newPrivateRemote returns an API and a token with all scopes. Anna has the private alias shop,
// and has removed the private alias former.
func newPrivateRemote(t *testing.T) (*remote, string) {
	r := newRemote(t)
	p, ctx := r.srv.c.Provision, t.Context()
	p.Settings.Policy = func() provision.Policy {
		return provision.Policy{Page: pageURL, Aliases: 5, UndoClose: time.Hour, Reservation: time.Hour}
	}
	anna := r.AddAccount("anna@example.org", "secret")
	r.AddAccount("bo@example.org", "secret")
	err := errors.Join(
		p.Addresses.AddPrivateAlias(ctx, anna, "shop@example.org", "shoes"), p.Addresses.SetOwnForward(ctx, anna, "shop@example.org", []string{"x@far.example"}),
		p.Addresses.AddPrivateAlias(ctx, anna, "former@example.org", ""), p.Addresses.ReleaseAlias(ctx, anna, "former@example.org"))
	testkit.NoError(t, err)
	return r, r.addToken(0, token.Scopes...)
}

// Each call that names an account answers for a private alias as for an unknown address.
func TestTokenCannotResolvePrivateAlias(t *testing.T) {
	r, secret := newPrivateRemote(t)
	methods := adminpb.File_admin_proto.Services().Get(0).Methods()
	for procedure, rule := range rules {
		if rule.scope == "" {
			continue
		}
		method := path.Base(procedure)
		fields := methods.ByName(protoreflect.Name(method)).Input().Fields()
		body := `{"address":"NAME@example.org"}`
		switch {
		case method == "AddAccount", fields.ByName("account") == nil && fields.ByName("address") == nil:
			continue
		case method == "AddAddress":
			body = `{"account":"NAME@example.org","address":"new@example.org"}`
		case method == "RenameAccount":
			body = `{"address":"NAME@example.org","new_address":"anna@example.org"}`
		case fields.ByName("account") != nil:
			body = `{"account":"NAME@example.org"}`
		}
		ask := func(name string) string {
			code, answer := r.call(secret, method, strings.Replace(body, "NAME", name, 1))
			return strings.ReplaceAll(fmt.Sprint(code, answer), name, "NAME")
		}
		for _, name := range []string{"shop", "former"} {
			if got, want := ask(name), ask("unknown"); got != want {
				t.Errorf("%s of %s: %s; want %s", method, name, got, want)
			}
		}
	}
}

// A token cannot find the owner by offering an alias, or its look-alike, to each account.
func TestTokenCannotTakePrivateAlias(t *testing.T) {
	r, secret := newPrivateRemote(t)
	for _, name := range []string{"shop", "sh0p", "former", "f0rmer"} {
		for _, account := range []string{"anna", "bo"} {
			r.want("already_exists", secret, "AddAddress", fmt.Sprintf(`{"account":"%s@example.org","address":"%s@example.org"}`, account, name))
			r.want("already_exists", secret, "RenameAccount", fmt.Sprintf(`{"address":"%s@example.org","new_address":"%s@example.org"}`, account, name))
		}
	}
}

func TestTokenSeesNoPrivateAlias(t *testing.T) {
	r, secret := newPrivateRemote(t)
	const anna = `{"address":"anna@example.org"`
	for method, body := range map[string]string{
		"ListAccounts": "{}", "ShowAccount": anna + "}", "ListAddresses": `{"account":"anna@example.org"}`,
		"SetQuota": anna + `,"quota_bytes":5}`, "ResetAccount": anna + `,"stolen":true}`,
	} {
		answer := fmt.Sprint(r.want("ok", secret, method, body))
		if strings.Contains(answer, "shop@") || strings.Contains(answer, "shoes") {
			t.Errorf("%s: %s", method, answer)
		}
	}
	if answer := fmt.Sprint(r.want("ok", secret, "ListAccounts", `{"brief":true}`)); strings.Contains(answer, "shop@") {
		t.Errorf("the brief list: %s", answer)
	}
	i, err := r.srv.c.Provision.Directory.Resolve(t.Context(), "shop@example.org")
	if err != nil || len(i.Addresses) != 2 {
		t.Errorf("the operator sees %q, %v", i.Addresses, err)
	}
}

func TestTokenDomains(t *testing.T) {
	r := newRemote(t)
	r.AddAccount("dan@firm.example", "secret")
	const add = `{"address":"invoices@firm.example","invite":true}`
	r.want("failed_precondition", r.addToken(0, token.Accounts), "AddAccount", add)
	bound, _, err := r.srv.c.Tokens.Add(t.Context(), "firm", []string{token.Accounts}, 0, "Firm.example")
	testkit.NoError(t, err)
	r.want("ok", bound, "AddAccount", add)
	r.want("failed_precondition", bound, "AddAccount", `{"address":"cleo@example.org","invite":true}`)
}
