#!/usr/bin/env bash
# Pebble 2.10.3, the test authority of Let's Encrypt, reuses a valid authorization in about
# one order of 100 although PEBBLE_AUTHZREUSE is 0.
#
# The variable is documented as the percentage of reuse, but each value gives one percent
# more. Such an order is "ready" at once and no challenge follows, so a test that expects
# a validation for each order fails now and then. Negative values are ignored.
#
# Output seen (the count varies around 20, and goes to stderr):
#   of 2000 orders with PEBBLE_AUTHZREUSE=0, some were ready without a challenge: true
#
# It needs Go, and fails if the behaviour changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"os"

	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"
	"golang.org/x/crypto/acme"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx, quiet, store := context.Background(), log.New(io.Discard, "", 0), db.NewMemoryStore()
	issuer := ca.New(quiet, store, "", "ecdsa", 0, 1, map[string]ca.Profile{"default": {}})
	front := wfe.New(quiet, store, va.New(quiet, 80, 443, false, "", store), issuer, nil, false, false, 0, 0)
	server := httptest.NewTLSServer(front.Handler())
	defer server.Close()
	client := &acme.Client{
		Key:          must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)),
		HTTPClient:   server.Client(),
		DirectoryURL: server.URL + wfe.DirectoryPath,
	}
	must(client.Register(ctx, &acme.Account{}, acme.AcceptTOS))
	names := acme.DomainIDs("mail.example.org")
	first := must(client.GetAuthorization(ctx, must(client.AuthorizeOrder(ctx, names)).AuthzURLs[0]))
	must(client.Accept(ctx, first.Challenges[0]))
	must(client.WaitAuthorization(ctx, first.URI))

	ready := 0
	for range 2000 {
		if must(client.AuthorizeOrder(ctx, names)).Status == acme.StatusReady {
			ready++
		}
	}
	fmt.Fprintln(os.Stderr, "ready:", ready)
	fmt.Println("of 2000 orders with PEBBLE_AUTHZREUSE=0, some were ready without a challenge:", ready > 0)
}
GO
go mod init finding 2>/dev/null
go get github.com/letsencrypt/pebble/v2@v2.10.3 golang.org/x/crypto@v0.58.0 2>/dev/null
go mod tidy 2>/dev/null
PEBBLE_AUTHZREUSE=0 PEBBLE_VA_ALWAYS_VALID=1 PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 go run main.go | tee got
diff - got <<'WANT'
of 2000 orders with PEBBLE_AUTHZREUSE=0, some were ready without a challenge: true
WANT
