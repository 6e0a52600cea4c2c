package mailauth

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/cluster/testkit"
)

func TestDKIMTolerance(t *testing.T) {
	key, err := rsa.GenerateKey(rand.Reader, 1032) // its record needs padding
	testkit.NoError(t, err)
	info, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	testkit.NoError(t, err)
	b64 := base64.StdEncoding.EncodeToString
	p, bodyHash := b64(info), sha256.Sum256([]byte("Text.\r\n"))
	const usual = "v=1; a=rsa-sha256; d=a.example; s=s_1; h=From; bh=BH; b=SIG"
	change := func(old, with string) string { return strings.Replace(usual, old, with, 1) }
	c, server := checker(t, "")
	check := func(want Status, tags string, records ...string) {
		t.Helper()
		zone := ""
		for _, r := range records {
			zone += `s_1._domainkey.a.example TXT "` + r + "\"\n"
		}
		server.Set(zone)
		// With simple canonicalization, the signed bytes are the fields as they stand.
		const from = "From: a@a.example\r\n"
		field := "DKIM-Signature: " + strings.Replace(tags, "BH", b64(bodyHash[:]), 1)
		digest := sha256.Sum256([]byte(from + strings.Replace(field, "=SIG", "=", 1)))
		signature, err := rsa.SignPKCS1v15(nil, key, crypto.SHA256, digest[:])
		testkit.NoError(t, err)
		raw := strings.Replace(field, "=SIG", "=\r\n\t"+b64(signature), 1) + "\r\n" + from + "\r\nText.\r\n"
		if s := c.Check(t.Context(), Envelope{Client: client}, []byte(raw)).DKIM[0]; s.Status != want {
			t.Errorf("%q with %q: got %s (%s), want %s", tags, records, s.Status, s.Reason, want)
		}
	}
	for _, record := range []string{
		"p=" + p[:50] + `\009` + p[50:90] + `\013\010 ` + p[90:], "p=" + strings.TrimRight(p, "="), "p=" + b64(x509.MarshalPKCS1PublicKey(&key.PublicKey)),
		" p = " + p + " ; k = RSA ; v = DKIM1 ;; ", "g=*; x; h=sha1 : sha256; s=*; t=x; p=" + p, `v=DKIM1\\; p=` + p[:50] + `\" \"` + p[50:],
	} {
		check(Pass, usual, record)
	}
	check(Pass, usual, "p=", keyText, "p="+b64(x509.MarshalPKCS1PublicKey(&rsa.PublicKey{N: key.N, E: 3})), "p="+p)
	for _, record := range []string{"v=DKIM2; p=" + p, "k=ed25519; p=" + p, "h=sha1; p=" + p, "s=tlsrpt; p=" + p, "p=" + p[:100]} {
		check(PermError, usual, record)
	}
	for _, tags := range []string{
		change("bh", "z=Date:1=20Feb=202027; bh"), "b =SIG; " + change("; b=SIG", ";"), usual + ";;", change("v=1", "v = 1;\r\n\tdarn=x; q=dns; t="),
		change("rsa-sha256", "RSA-SHA256; c=Simple"), change("d=a.example", "d=A.Example; i=x@sub.a.example; x=99999999999"), change("From", "from : To:"),
	} {
		check(Pass, tags, "p="+p)
	}
	for _, tags := range []string{
		change("v=1", "v=2"), change("From", "To"), change("v=1", "v=1; c=other"), change("v=1", "v=1; x=soon"), change("v=1", "v=1; i=@xa.example"),
		change("sha256", "sha512"),
	} {
		check(PermError, tags, "p="+p)
	}
}

// Unicode folds the case of some letters to ASCII, but no mail client reads such a name.
func TestLookalikeNameBreaksSignature(t *testing.T) {
	c, _ := checker(t, txt("s._domainkey.a.example", keyText))
	raw := signed(t, "From: a@a.example\r\nMIME-Version: 1.0\r\n\r\nText.\r\n", dkim.SignOptions{Domain: "a.example", HeaderCanonicalization: dkim.CanonicalizationRelaxed})
	for name, want := range map[string]Status{"mime": Pass, "M\u0130ME": Fail} {
		changed := strings.Replace(raw, "\nMIME-Version: ", "\n"+name+"-Version: ", 1)
		if got := c.Check(t.Context(), Envelope{Client: client}, []byte(changed)).DKIM[0].Status; got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}

// FuzzDKIM compares the canonicalization with that of another implementation.
func FuzzDKIM(f *testing.F) {
	c, _ := checker(f, "$TTL 3600\n. SOA ns. root. 1 1 1 1 3600\n"+txt("s._domainkey.a.example", keyText))
	f.Add(" a \t b ", " x\t \ty \n\n.\n \n\t\n\n")
	f.Add("", "")
	f.Add("x", "\n \nend")
	f.Fuzz(func(t *testing.T, subject, body string) {
		parseKey(body, "rsa", false)
		if strings.ContainsFunc(subject, func(r rune) bool { return r > '~' || r < ' ' && r != '\t' }) || strings.Contains(body, "\r") {
			return
		}
		raw := "Subject: first\r\nFROM: a@a.example\r\nSubject:" + subject + "\r\n\tend \r\n\r\n" + strings.ReplaceAll(body+"\n", "\n", "\r\n")
		for _, form := range []dkim.Canonicalization{dkim.CanonicalizationSimple, dkim.CanonicalizationRelaxed} {
			raw := []byte(signed(t, raw, dkim.SignOptions{Domain: "a.example", HeaderCanonicalization: form, BodyCanonicalization: form}))
			r := c.Check(t.Context(), Envelope{Client: client}, raw)
			if r.BestDKIM() != Pass || !r.HasAuthorSignature(raw) {
				t.Fatalf("%s: %+v", form, r.DKIM)
			}
			if r.HasAuthorSignature(bytes.Replace(raw, []byte("t: first"), []byte("t: other"), 1)) || r.HasAuthorSignature(append(raw, 'x')) {
				t.Fatalf("%s: a changed message passes", form)
			}
		}
	})
}
