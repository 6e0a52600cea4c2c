package main

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
)

// cmdConfigure sets a key in NAME.toml. A key above the first table wins over others of its name.
func cmdConfigure(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 3 {
		ts.Fatalf("usage: configure NAME KEY VALUE")
	}
	file, line := args[0]+".toml", regexp.MustCompile(`(?m)^(# )?`+args[1]+` = .*`)
	text := ts.ReadFile(file)
	for _, s := range config.ListSettings() {
		// A file has no line for an internal key until that is set.
		if section, name := s.SplitKey(); s.Internal && name == args[1] && !line.MatchString(text) {
			heading := "[" + section + "]\n"
			text = strings.Replace(text, heading, heading+name+" = \n", 1)
		}
	}
	rest := ""
	if end := strings.Index(text, "\n["); end >= 0 && line.MatchString(text[:end]) {
		text, rest = text[:end], text[end:]
	}
	if n := len(line.FindAllString(text, -1)); n != 1 {
		ts.Fatalf("%s has %d keys named %s", file, n, args[1])
	}
	text = line.ReplaceAllLiteralString(text, args[1]+" = "+args[2])
	ts.Check(os.WriteFile(ts.MkAbs(file), []byte(text+rest), 0o600))
}

// cmdCertificate writes NAME.crt and NAME.key.
func cmdCertificate(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 3 {
		ts.Fatalf("usage: certificate NAME HOST DAYS")
	}
	days, err := strconv.Atoi(args[2])
	ts.Check(err)
	leaf := &x509.Certificate{Subject: pkix.Name{CommonName: args[1]}, DNSNames: args[1:2], NotBefore: time.Now().AddDate(0, -3, 0), NotAfter: time.Now().AddDate(0, 0, days)}
	c := testkit.IssueCertificate(leaf, nil)
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	ts.Check(err)
	ts.Check(os.WriteFile(ts.MkAbs(args[0]+".crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Certificate[0]}), 0o600))
	ts.Check(os.WriteFile(ts.MkAbs(args[0]+".key"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
}

func cmdReload(ts *testscript.TestScript, neg bool, args []string) {
	ts.Check(syscall.Kill(holder(ts, neg, args), syscall.SIGHUP))
}

// cmdMonitor waits for an answer from a node's admin.http, and sets $HTTP to that
// address.
func cmdMonitor(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 4 {
		ts.Fatalf("usage: monitor NAME PATH STATUS REGEXP")
	}
	c, err := config.Load(ts.MkAbs(args[0] + ".toml"))
	ts.Check(err)
	ts.Setenv("HTTP", c.Admin.HTTP)
	want, last := regexp.MustCompile("(?s)^"+args[2]+" .*"+args[3]), ""
	poll(ts, func() bool {
		r, err := (&http.Client{Timeout: patience}).Get("http://" + c.Admin.HTTP + args[1])
		if err != nil {
			last = err.Error()
			return false
		}
		defer r.Body.Close()
		b, err := io.ReadAll(r.Body)
		ts.Check(err)
		last = fmt.Sprintf("%d %s", r.StatusCode, b)
		return want.MatchString(last)
	}, func() { ts.Fatalf("last answer: %s", last) })
}
