package userpage

import (
	"cmp"
	"errors"
	"fmt"
	"html"
	"io"
	"slices"
	"strings"
	"time"
	"unicode"

	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxEdited bounds the escaped text of a script that is edited on the page. A larger one is
	// downloaded and uploaded.
	maxEdited = 16_000
	// maxListed bounds the events and queue entries that are read for one page.
	maxListed = 1000
)

func loadStanding(q *request) (any, error) {
	return q.Provision.Terms.ReadStanding(q.ctx, q.User.Account.ID())
}

func loadOverview(q *request) (any, error) {
	standing, err := q.Provision.Terms.ReadStanding(q.ctx, q.User.Account.ID())
	if err != nil {
		return nil, err
	}
	quota, err := q.User.Account.Quota()
	if err != nil {
		return nil, err
	}
	vacation, err := userscript.ReadVacation(q.User.Account)
	if err != nil {
		return nil, err
	}
	checkout, err := q.Provision.Plans.ReadCheckout(q.User.Account)
	if err != nil {
		return nil, err
	}
	_, owed, err := q.Provision.Plans.ReadLedger(q.User.Account.ID())
	if err != nil && !errors.Is(err, mailstore.ErrDamaged) { // the page then shows only today's plan
		return nil, err
	}
	rules, err := userscript.ReadRules(q.User.Account)
	if err != nil {
		return nil, err
	}
	history, err := access.ReadHistory(q.User.Account)
	if err != nil && !errors.Is(err, mailstore.ErrDamaged) { // the first step then stays open
		return nil, err
	}
	hasProgram := slices.ContainsFunc(history.Recent, access.Login.ReadsMail)
	isUseless, err := q.Access.HasUselessRecoveryAddress(q.ctx, q.User)
	if err != nil && !errors.Is(err, mailstore.ErrDamaged) { // the page of the address then shows the error
		return nil, err
	}
	isSecured := q.User.HasTOTP() || (q.User.RecoveryAddress() != "" && !isUseless)
	use := quota.MeasureUse()
	return struct {
		provision.Standing
		Owed                  ledger.Statement
		Full, NearlyFull      bool
		Quota                 lookup.Quota
		Vacation              userscript.Vacation
		Checkout              provision.Checkout
		Rules                 userscript.Rules
		HasProgram, IsSecured bool
		IsRecoveryUseless     bool
	}{standing, owed, use >= 1, use >= lookup.NearlyFull, quota, vacation, checkout, rules, hasProgram, isSecured, isUseless}, nil
}

type aliasList struct {
	provision.Standing
	List, Forwarded []provision.Alias
	Domains         []string
}

func loadAliases(q *request) (_ any, err error) {
	var d aliasList
	id := q.User.Account.ID()
	d.Standing, err = q.Provision.Terms.ReadStanding(q.ctx, id)
	if err != nil {
		return nil, err
	}
	d.Domains, err = q.Provision.Addresses.ListAliasDomains(q.ctx, id)
	if err != nil {
		return nil, err
	}
	d.List, err = q.Provision.Addresses.ListAliases(q.ctx, id)
	if err != nil {
		return nil, err
	}
	for _, a := range d.List {
		if len(a.Forward) > 0 {
			d.Forwarded = append(d.Forwarded, a)
		}
	}
	return d, nil
}

func addAlias(q *request) error {
	address := q.readField("name")
	if !strings.Contains(address, "@") {
		address += "@" + q.readField("domain")
	}
	return q.Provision.Addresses.AddPrivateAlias(q.ctx, q.User.Account.ID(), address, q.readField("note"))
}

func changeAlias(q *request) error {
	if q.r.PostForm.Has("remove") {
		err := q.Provision.Addresses.ReleaseAlias(q.ctx, q.User.Account.ID(), q.readField("alias"))
		if err != nil {
			return err
		}
		q.Notice = "The alias is removed."
		return nil
	}
	return q.Provision.Addresses.ChangeAlias(q.ctx, q.User.Account.ID(), q.readField("alias"), q.readField("text"),
		q.r.PostForm.Has("off"))
}

func saveForward(q *request) error {
	targets := strings.FieldsFunc(q.readField("targets"), func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	if len(targets) == 0 {
		return mailstore.NewError(errInput, "name an address to forward to")
	}
	addr := q.readField("address")
	if err := q.Provision.Addresses.SetOwnForward(q.ctx, q.User.Account.ID(), addr, targets); err != nil {
		return err
	}
	return q.warnAboutForward(addr)
}

func stopForward(q *request) error {
	return q.Provision.Addresses.SetOwnForward(q.ctx, q.User.Account.ID(), q.readField("alias"), nil)
}

func loadVacation(q *request) (any, error) {
	return userscript.ReadVacation(q.User.Account)
}

func saveVacation(q *request) error {
	v := userscript.Vacation{
		On:      q.r.PostForm.Has("on"),
		Subject: q.readField("subject"),
		Text:    q.readField("text"),
		First:   q.readField("first"),
		Last:    q.readField("last"),
	}
	if err := userscript.SetVacation(q.ctx, q.Provision.Commit, q.User.Account, v); err != nil {
		return err
	}
	return q.warnAboutVacation(v)
}

func loadFilter(q *request) (any, error) {
	f, names, err := userscript.ReadFilter(q.User.Account, q.r.FormValue("name"))
	if err != nil {
		return nil, err
	}
	if f.HasRules && q.Error == "" {
		q.redirectTo("rules")
		return nil, nil
	}
	// html/template also escapes the plus sign.
	fits := func(text string) bool { return len(html.EscapeString(text))+4*strings.Count(text, "+") <= maxEdited }
	text := string(f.Text)
	if typed := q.r.PostForm["script"]; len(typed) > 0 && fits(typed[0]) {
		text = typed[0]
	}
	return struct {
		userscript.Filter
		Names    []string
		Shown    string
		Editable bool
	}{f, names, text, fits(text)}, nil
}

func saveFilter(q *request) error {
	f, _, err := userscript.ReadFilter(q.User.Account, q.r.PostFormValue("name"))
	if err != nil {
		return err
	}
	f.On = q.r.PostForm.Has("on")
	if q.r.PostForm.Has("script") {
		f.Text = []byte(q.r.PostFormValue("script"))
	}
	if file, header, err := q.r.FormFile("file"); err == nil && header.Size > 0 {
		defer file.Close()
		f.Text, err = io.ReadAll(file)
		if err != nil {
			return err
		}
	}
	warnings, err := userscript.SetFilter(q.ctx, q.Provision.Commit, q.User.Account, f)
	if err != nil {
		return err
	}
	q.itemName = f.Name
	if err := q.warnAboutScript(f, warnings); err != nil {
		return err
	}
	if q.Warning == "" {
		q.Notice = "The script is saved."
	}
	return nil
}

func sendFilter(q *request) (any, error) {
	f, _, err := userscript.ReadFilter(q.User.Account, q.r.FormValue("name"))
	if err != nil {
		return nil, err
	}
	q.beginFile("application/sieve", "filter.sieve")
	if _, err := q.w.Write(f.Text); err != nil {
		q.Log.Debug("could not answer a web client", "err", err)
	}
	return nil, nil
}

func loadTrace(q *request) (any, error) {
	search := clipText(strings.TrimSpace(q.r.FormValue("search")))
	events, err := q.Provision.Tracer.TraceAccount(q.ctx, q.User.Account, search, maxListed)
	if err != nil {
		return nil, err
	}
	return struct {
		Search string
		Events []provision.TraceEvent
	}{search, events}, nil
}

func loadQueue(q *request) (any, error) {
	return q.Provision.Tracer.ListOwnQueue(q.ctx, q.User.Account, maxListed)
}

func loadDeleted(q *request) (any, error) {
	return q.Provision.Mailboxes.ListDeleted(q.ctx, q.User.Account)
}

func undeleteMail(q *request) error {
	since, err := time.ParseDuration(cmp.Or(q.readField("since"), "0s"))
	if err != nil || since < 0 {
		return errForm
	}
	n, err := q.Provision.Mailboxes.UndeleteOwn(q.ctx, q.User.Account, provision.UndeleteRequest{
		Since:   since,
		Mailbox: q.r.PostFormValue("mailbox"),
		All:     q.readField("all") != "",
	})
	if err != nil {
		return err
	}
	q.Notice = fmt.Sprintf("Messages brought back: %d. Folders brought back: %d.", n.Messages, n.Mailboxes)
	if n.LeftOut > 0 {
		q.Notice += fmt.Sprintf(" Old drafts and moved mail left out: %d. "+
			"To get those too, tick the box under All folders.", n.LeftOut)
	}
	return nil
}

func purgeDeleted(q *request) error { return q.Provision.Mailboxes.PurgeDeleted(q.ctx, q.User.Account) }
