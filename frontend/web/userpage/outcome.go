package userpage

// This file carries the outcome of a form to the page that the browser is redirected to, so that
// Back and reload never send the form again. The outcome is sealed into that page's address. Its
// key needs both the browser's cookie and a key of the cluster, so nothing is stored, any node can
// show it, and the address reveals nothing in a history or a proxy's log.

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/url"
	"time"

	"altmail.se/altmail/mailstore"
)

const (
	// outcomeTime is how long an outcome can be shown. It covers a visit to the checkout.
	outcomeTime = 30 * time.Minute
	// visitorPrefix begins a cookie that is no session, and only opens outcomes.
	visitorPrefix = "visitor-"
	// resultPath is the page that shows the outcomes of those who were not logged in.
	resultPath = "result"
)

// outcome is what an action has to say beyond its usual notice. The JSON is frozen.
type outcome struct {
	Notice string `json:"notice,omitempty"`
	// Warning takes the place of a notice if the change is stored, but will not work as its user expects.
	Warning string  `json:"warning,omitempty"`
	Secret  *secret `json:"secret,omitempty"`
	// Payer is the closed account whose links for paying are shown.
	Payer   mailstore.AccountID `json:"payer,omitempty,string"`
	Closure *closure            `json:"closure,omitempty"`
	Expires int64               `json:"expires"` // Unix time
}

// secret is something that only the outcome of its form shows.
type secret struct {
	Title  string `json:"title"`
	Value  string `json:"value"`
	Advice string `json:"advice"`
}

// closure describes an account that its user has just closed.
type closure struct {
	Erasure string `json:"erasure,omitempty"` // the time and its zone
	Renews  bool   `json:"renews,omitempty"`
}

func (q *request) makeOutcomeCipher() (cipher.AEAD, error) {
	// No address has a space, so this is never the hash of one.
	key, err := q.Provision.Lookup.AddressHash("page outcome " + q.cookie)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key[:])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// sealOutcome returns the request's outcome as a text that only this browser can have shown.
func (q *request) sealOutcome() (string, error) {
	if q.cookie == "" {
		q.setCookie(visitorPrefix + rand.Text())
	}
	aead, err := q.makeOutcomeCipher()
	if err != nil {
		return "", err
	}
	q.Expires = q.Access.Now().Add(outcomeTime).Unix()
	plain, err := json.Marshal(q.outcome)
	if err != nil {
		return "", err
	}
	return base64.RawURLEncoding.EncodeToString(aead.Seal(nil, nil, plain, nil)), nil
}

// openOutcome undoes sealOutcome. A text that is forged, expired or another browser's has the zero outcome.
func (q *request) openOutcome(text string) (o outcome, err error) {
	sealed, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || text == "" {
		return outcome{}, nil
	}
	aead, err := q.makeOutcomeCipher()
	if err != nil {
		return outcome{}, err
	}
	plain, err := aead.Open(nil, nil, sealed, nil)
	if err != nil {
		return outcome{}, nil
	}
	if err := json.Unmarshal(plain, &o); err != nil {
		return outcome{}, err
	}
	if q.Access.Now().Unix() >= o.Expires {
		return outcome{}, nil
	}
	return o, nil
}

// redirectToOutcome answers an action that has an outcome.
func (q *request) redirectToOutcome() {
	sealed, err := q.sealOutcome()
	if err != nil {
		q.renderFailure(err)
		return
	}
	query := url.Values{"outcome": {sealed}}
	if q.itemName != "" {
		query.Set("name", q.itemName)
	}
	target := q.Page.URL()
	if q.User == nil {
		target = Path + resultPath
	}
	http.Redirect(q.w, q.r, target+"?"+query.Encode(), http.StatusSeeOther)
}

// answerGet shows a page, with the outcome or the notice that its address names.
func (q *request) answerGet() {
	o, err := q.openOutcome(q.r.FormValue("outcome"))
	if err != nil {
		q.renderFailure(err)
		return
	}
	q.outcome = o
	if o == (outcome{}) {
		q.Notice = q.Page.findNotice(q.r.FormValue("done"))
	}
	q.renderOutcome()
}

func (q *request) renderOutcome() {
	switch {
	case q.Payer != 0:
		q.renderPayment()
	case q.Closure != nil:
		q.writePage(http.StatusOK, "closed")
	case q.Secret != nil:
		q.writePage(http.StatusOK, "secret")
	default:
		q.renderPage(nil)
	}
}
