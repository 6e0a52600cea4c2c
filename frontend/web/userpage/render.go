package userpage

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// maxPage bounds a page in bytes. With the style sheet it stays below 30 KB.
const maxPage = 25_000

//go:embed style.css templates
var files embed.FS

// loadTemplates is lazy, because every command of the program would pay for it.
var loadTemplates = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"bytes": humanize.IBytes, "join": strings.Join, "clip": clipText, "span": formatSpan,
		// A paid day is a date, and the same in all zones.
		"day": func(t time.Time) string { return t.UTC().Format(time.DateOnly) },
	}).ParseFS(files, "templates/*.html"))
})

// clipText bounds a text that a user or a stranger chose.
func clipText(s string) string {
	const limit = 300
	if chars := []rune(s); len(chars) > limit {
		return string(chars[:limit]) + "…"
	}
	return s
}

func formatSpan(d time.Duration) string {
	n, unit := d/time.Minute, "minute"
	if d%(24*time.Hour) == 0 {
		n, unit = d/(24*time.Hour), "day"
	} else if d%time.Hour == 0 {
		n, unit = d/time.Hour, "hour"
	}
	if n != 1 {
		unit += "s"
	}
	return fmt.Sprintf("%d %s", int64(n), unit)
}

// window is the part of a page's list that is shown.
type window struct {
	rows int
	// Next is the address of the rest of the list, or "".
	Next string
}

// CutList returns the part of a slice that fits on the page.
func (q *request) CutList(list any) any {
	all := reflect.ValueOf(list)
	query := q.r.URL.Query()
	from, _ := strconv.Atoi(query.Get("from"))
	from = min(max(from, 0), all.Len())
	end := min(from+q.rows, all.Len())
	q.Next = ""
	if end < all.Len() {
		next := url.Values{"from": {strconv.Itoa(end)}}
		if search := query.Get("search"); search != "" {
			next.Set("search", clipText(search))
		}
		q.Next = q.Page.URL() + "?" + next.Encode()
	}
	return all.Slice(from, end).Interface()
}

// Typed returns what the user put into a field of a form that was refused, or else stored.
func (q *request) Typed(field, stored string) string {
	if q.rows > 1 && q.r.PostForm.Has(field) {
		return q.r.PostForm.Get(field)
	}
	return stored
}

// IsTicked is Typed for the checkbox with a value.
func (q *request) IsTicked(field, value string, stored bool) bool {
	if len(q.r.PostForm) > 0 {
		return slices.Contains(q.r.PostForm[field], value)
	}
	return stored
}

// Link returns the address of a one-time link's page.
func (q *request) Link() string { return q.r.URL.EscapedPath() }

// menuSection is one heading of the menu with its pages.
type menuSection struct {
	Title string
	Pages []*page
}

// ListMenu returns the pages of a user who is logged in.
func (q *request) ListMenu() []menuSection {
	menu := make([]menuSection, len(headingTitles))
	for _, p := range pages {
		if !p.public && !p.hidden {
			menu[p.heading].Title = headingTitles[p.heading]
			menu[p.heading].Pages = append(menu[p.heading].Pages, p)
		}
	}
	return menu
}

// FormatTime returns a time in the user's zone.
func (q *request) FormatTime(t time.Time) string { return t.In(q.Zone).Format("2006-01-02 15:04") }

// DescribeBrand returns the provider's name and links.
func (q *request) DescribeBrand() brand.Provider { return q.Provision.Settings.DescribeBrand() }

// renderPage answers with the page, and with the error of its action if there is one.
func (q *request) renderPage(failure error) {
	status := http.StatusOK
	if failure != nil {
		status = q.showError(failure)
	}
	if q.Page.load != nil {
		data, err := q.Page.load(q)
		if err != nil {
			q.renderFailure(err)
			return
		}
		q.Data = data
	}
	if !q.answered {
		q.writePage(status, q.Page.template)
	}
}

func (q *request) renderFailure(err error) {
	q.writePage(q.showError(err), "failure")
}

// showError puts an error on the page, and returns the HTTP status for it.
func (q *request) showError(err error) (status int) {
	status, q.Error = q.explainError(err)
	q.Help = q.DescribeBrand().FindHelp(err)
	return status
}

// executeTemplate writes a template with the head and the foot of all pages.
func executeTemplate(w io.Writer, name string, data any) error {
	for _, part := range []string{"head", name, "foot"} {
		if err := loadTemplates().ExecuteTemplate(w, part, data); err != nil {
			return err
		}
	}
	return nil
}

// writePage shows fewer rows of a list until the page is small enough.
func (q *request) writePage(status int, name string) {
	var b bytes.Buffer
	for q.rows = 48; q.rows > 0 && (b.Len() == 0 || b.Len() > maxPage); q.rows /= 2 {
		b.Reset()
		if err := executeTemplate(&b, name, q); err != nil {
			q.Log.Error("could not render a web page", "template", name, "err", err)
			http.Error(q.w, "The page could not be shown.", http.StatusInternalServerError)
			return
		}
	}
	q.w.Header().Set("Content-Type", "text/html; charset=utf-8")
	q.w.WriteHeader(status)
	if _, err := b.WriteTo(q.w); err != nil {
		q.Log.Debug("could not answer a web client", "err", err)
	}
}

// failures maps errors to answers; the first match counts. Without a text, the error's own is shown.
var failures = []struct {
	kinds  []error
	status int
	text   string
}{
	{[]error{cluster.ErrUnavailable, context.DeadlineExceeded, context.Canceled}, http.StatusServiceUnavailable,
		"the service did not answer; try again in a minute"},
	{[]error{commit.ErrUnsupported}, http.StatusServiceUnavailable, "the service is being upgraded; try again later"},
	{[]error{mailstore.ErrLoginsClosed}, http.StatusServiceUnavailable,
		"logins are closed for maintenance; try again later"},
	{[]error{auth.ErrThrottled}, http.StatusTooManyRequests,
		"there were too many failed logins from your network; wait 15 minutes"},
	{[]error{errTooFast, errTooManyNames, provision.ErrTooManySignUps}, http.StatusTooManyRequests, ""},
	{[]error{access.ErrNoSession, errPassword, errLogin, errCode, errSecret, errSecondStep}, http.StatusForbidden, ""},
	{[]error{sasl.ErrCredentials}, http.StatusForbidden, "the password is wrong"},
	{[]error{mailstore.ErrSuspended}, http.StatusForbidden, "the account is suspended; write to your provider"},
	{[]error{mailstore.ErrReadOnly}, http.StatusUnprocessableEntity, "your account is read-only until it is paid for"},
	{[]error{mailstore.ErrLocked}, http.StatusForbidden, "your mail was locked meanwhile; log in again"},
	{[]error{access.ErrNoLink, provision.ErrSignUpOff}, http.StatusNotFound, ""},
	{[]error{errForm}, http.StatusBadRequest, ""},
	{[]error{passwd.ErrPassword}, http.StatusUnprocessableEntity,
		"the new password is empty, too long, or has characters that mail programs cannot send"},
	{[]error{
		errInput, passwd.ErrWeak, userscript.ErrInvalidScript, lookup.ErrScriptName, lookup.ErrNoScript,
		mailstore.ErrNotPermitted, mailstore.ErrLimit, mailstore.ErrExists, mailstore.ErrBadName,
		mailstore.ErrTooBig, mailstore.ErrOverQuota, mailstore.ErrNoAddress, mailstore.ErrNoMailbox,
		mailstore.ErrConflict, provision.ErrNameTaken,
	}, http.StatusUnprocessableEntity, ""},
}

// explainError returns a status and a sentence. An unexpected error goes only to the log.
func (q *request) explainError(err error) (int, string) {
	if closed, ok := errors.AsType[*mailstore.ClosedError](err); ok {
		return http.StatusForbidden, closed.Error() + "."
	}
	for _, f := range failures {
		for _, kind := range f.kinds {
			if errors.Is(err, kind) {
				text := f.text
				if text == "" {
					text = err.Error()
				}
				return f.status, formatSentence(clipText(text))
			}
		}
	}
	q.Log.Warn("a request to the user's page failed", "page", q.Page.template, "err", err)
	return http.StatusInternalServerError, "Something went wrong. Try again, or write to your provider."
}

// formatSentence adds a full stop, and a capital unless the text begins with an address.
func formatSentence(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	if word, _, _ := strings.Cut(text, " "); !strings.Contains(word, "@") {
		first = unicode.ToUpper(first)
	}
	return string(first) + text[size:] + "."
}
