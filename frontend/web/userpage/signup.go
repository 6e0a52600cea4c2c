package userpage

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
)

// SignUpPath is where strangers sign up. The handler of New serves it too.
const SignUpPath = "/signup"

// signUpPage is not among pages, because it is not below Path.
var signUpPage = &page{Title: "Sign up", template: "signup", public: true, load: loadSignUp}

var errTooManyNames = errors.New("there were too many attempts from your network; wait 15 minutes")

// HasSignUp reports whether strangers can sign up, as far as this node knows.
func (q *request) HasSignUp() (bool, error) {
	obstacle, err := q.Provision.SignUps.FindSignUpObstacle()
	return obstacle == "", err
}

func loadSignUp(q *request) (any, error) {
	isOpen, err := q.HasSignUp()
	if err != nil {
		return nil, err
	}
	if !isOpen {
		return nil, provision.ErrSignUpOff
	}
	offers, err := q.Provision.Plans.ListOffers()
	if err != nil {
		return nil, err
	}
	domains, err := q.Provision.SignUps.ListSignUpDomains()
	if err != nil {
		return nil, err
	}
	return struct {
		Offers  []provision.Offer
		Domains []string
	}{offers, domains}, nil
}

// readSignUp returns the form's request. The name may be a whole address.
func (q *request) readSignUp() (provision.SignUp, error) {
	if q.DescribeBrand().TermsURL != "" && !q.r.PostForm.Has("terms") {
		return provision.SignUp{}, mailstore.NewError(errInput, "accept the terms to sign up")
	}
	password, err := q.readNewPassword()
	if err != nil {
		return provision.SignUp{}, err
	}
	address := strings.ToLower(q.readField("name"))
	if !strings.Contains(address, "@") {
		address += "@" + q.readField("domain")
	}
	if len(address) > maxName {
		return provision.SignUp{}, mailstore.NewError(errInput, "the address is too long")
	}
	return provision.SignUp{
		Address:  address,
		Plan:     q.readField("plan"),
		Password: []byte(password),
		Remote:   admission.FindIP(q.remote),
	}, nil
}

// signUp makes a pending account, and shows its recovery code and where to pay. A name that is taken
// counts as a failed login, so the form lists customers no faster than passwords can be guessed.
func signUp(q *request) error {
	n, err := q.readSignUp()
	if err != nil {
		return err
	}
	var id mailstore.AccountID
	var code string
	// The form tests the password of a pending account, so that is a part of the guess.
	err = q.throttleGuess(n.Address, "\x00sign-up"+string(n.Password), func(ctx context.Context) (err error) {
		id, code, err = q.Access.SignUp(ctx, n, q.admitRequest)
		if errors.Is(err, provision.ErrNameTaken) {
			return sasl.ErrCredentials
		}
		return err
	})
	if errors.Is(err, auth.ErrThrottled) {
		return errTooManyNames
	}
	if err != nil {
		return rewordRefusal(err, provision.ErrNameTaken)
	}
	if code != "" {
		q.Secret = newCodeSecret(code)
		q.Secret.Advice += " If you sent the form twice, only the last code is valid."
	}
	q.Payer = id
	return nil
}

// showPayment leads the user of a closed account to the page for paying. refusal is the error of
// the user's login. It is returned if a payment would not open the account.
func (q *request) showPayment(id mailstore.AccountID, refusal error) error {
	_, err := q.Provision.Plans.DescribeDuePayment(q.ctx, id)
	if errors.Is(err, provision.ErrNotPayable) {
		return refusal
	}
	if err != nil {
		return err
	}
	q.Payer = id
	return nil
}

// renderPayment answers with the page on which q.Payer is paid for. A user who returns to it after
// the payment is not asked to pay again.
func (q *request) renderPayment() {
	if err := q.Provision.Lookup.SyncDirectory(q.ctx); err != nil {
		q.renderFailure(err)
		return
	}
	due, err := q.Provision.Plans.DescribeDuePayment(q.ctx, q.Payer)
	if errors.Is(err, provision.ErrNotPayable) || errors.Is(err, mailstore.ErrNoAccount) {
		q.writePage(http.StatusOK, "settled")
		return
	}
	if err != nil {
		q.renderFailure(err)
		return
	}
	status := http.StatusOK
	if !due.Pending {
		status = http.StatusForbidden
	}
	q.Page = &page{Title: "Pay for your account", template: "pay"}
	q.Data = due
	q.Zone = due.Zone
	q.writePage(status, q.Page.template)
}
