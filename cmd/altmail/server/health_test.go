package server

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

// A bug that stops a job may also hit the part of the status that reads the same data.
func TestAlertSurvivesPanicInStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newJobFixture(t)
		f.node.billing.Settings = nil
		f.checkFault(jobFaults[0], func(i int) bool { return f.table[i].Name == "account-sweep" })
		status, err := f.api.ClusterStatus(t.Context(), nil)
		testkit.NoError(t, err)
		for _, c := range status.Conditions {
			if c.Code == "status_unreadable" && c.Subject == "billing" {
				return
			}
		}
		t.Errorf("the status does not name its missing part: %v", status.Conditions)
	})
}

func TestFirstLineNamesExpiredAutomaticCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newJobFixture(t)
		for left, want := range map[time.Duration]bool{time.Hour: false, -time.Hour: true} {
			synctest.Wait()
			issued := &tls.Certificate{Leaf: &x509.Certificate{NotAfter: time.Now().Add(left)}}
			f.node.cert.Choose = func(string, *tls.Certificate) *tls.Certificate { return issued }
			status, err := f.api.ClusterStatus(t.Context(), nil)
			testkit.NoError(t, err)
			if strings.Contains(status.Service.Text, "the certificate has expired") != want {
				t.Errorf("with %s left: %s", left, status.Service.Text)
			}
		}
	})
}

// expectCondition checks whether cluster status has a condition with a code.
func (f *jobFixture) expectCondition(code string, want bool) {
	f.Helper()
	status, err := f.api.ClusterStatus(f.Context(), nil)
	testkit.NoError(f, err)
	if slices.ContainsFunc(status.Conditions, func(c *adminpb.Condition) bool { return c.Code == code }) != want {
		f.Fatalf("want %s: %v; the status has %v", code, want, status.Conditions)
	}
}

func TestAlertSurvivesHangInStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newJobFixture(t)
		ctx, release := context.WithTimeout(t.Context(), 10*time.Minute)
		defer release()
		var calls atomic.Int32
		hanging := provision.Settings{Lookup: f.node.lookup, WallClock: func() time.Time {
			calls.Add(1)
			<-ctx.Done()
			return time.Now()
		}}
		hanging.Clock = f.node.billing.Settings.Clock
		hanging.Policy = f.node.billing.Settings.Policy
		f.node.billing.Settings = &hanging
		f.checkFault(jobFaults[0], func(i int) bool { return f.table[i].Name == "account-sweep" })
		f.expectCondition("status_unreadable", true)
		if calls.Load() > 2 {
			t.Errorf("%d calls hang", calls.Load())
		}
		release()
		synctest.Wait()
		f.expectCondition("status_unreadable", false)
	})
}

func TestStatusNamesFailedPasswordLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newJobFixture(t)
		mailLink := func() error {
			return f.node.provision.Notifier.MailSecretOutside(t.Context(), "anna@example.net", "Link", "text")
		}
		if mailLink() == nil {
			t.Fatal("a link is mailed without a postmaster")
		}
		f.expectCondition("password_link_failed", true)
		f.replaceContact()
		testkit.NoError(t, mailLink())
		f.expectCondition("password_link_failed", false)
	})
}

func TestStatusNamesRefusedWebhook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const right, wrong = "whsec_0123456789abcdef", "whsec_of_another_endpoint"
		f := newJobFixture(t)
		post := func(secret string, signed time.Time) {
			body := stripetest.NewSubscriber("").CompleteCheckout(stripetest.Session{ID: "cs_1"}, signed, false)
			r := httptest.NewRequest(http.MethodPost, billing.WebhookPath, bytes.NewReader(body))
			r.Header.Set(stripe.SignatureHeader, stripe.SignEvent(body, secret, signed))
			f.node.billing.ServeHTTP(httptest.NewRecorder(), r)
		}
		post(right, time.Now())
		f.expectCondition("webhook_refused", false) // billing is off

		testkit.NoError(t, f.node.billing.SetSecrets(t.Context(), []string{wrong}))
		post(right, time.Now())
		f.expectCondition("webhook_refused", true)
		testkit.NoError(t, f.node.billing.SetSecrets(t.Context(), []string{right}))
		f.expectCondition("webhook_refused", false)

		post(right, time.Now().Add(-time.Hour))
		f.expectCondition("webhook_refused", true)
		post(right, time.Now())
		f.expectCondition("webhook_refused", false)

		post(wrong, time.Now()) // a stranger's, because Stripe's events arrive
		f.expectCondition("webhook_refused", false)
	})
}
