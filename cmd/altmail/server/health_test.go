package server

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A bug that stops a job may also hit the part of the status that reads the same data.
func TestAlertSurvivesPanicInStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newJobFixture(t)
		f.node.billing = nil
		f.checkFault(jobFaults[0], func(i int) bool { return f.table[i].Name == "account-sweep" })
		status, err := f.api.ClusterStatus(t.Context(), nil)
		f.must(err)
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
			f.must(err)
			if strings.Contains(status.Service.Text, "the certificate has expired") != want {
				t.Errorf("with %s left: %s", left, status.Service.Text)
			}
		}
	})
}
