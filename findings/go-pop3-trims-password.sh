#!/usr/bin/env bash
# The server of go-pop3 0.1.8 removes spaces from the end of the password in PASS, so a
# user whose password ends in a space cannot log in with USER and PASS.
#
# RFC 1939 section 7 lets a server treat spaces in the argument of PASS as part of the
# password. The library does so at the start and in the middle, and its comments say that
# it does at the end, but it trims the whole line first. AUTH PLAIN takes the same password.
#
# Output seen:
#   " open sesame" by PASS: +OK Authentication successful
#   " open sesame" by AUTH: +OK Authentication successful
#   "open sesame " by PASS: -ERR [AUTH] authentication failed
#   "open sesame " by AUTH: +OK Authentication successful
#
# It needs Go and fails if the behaviour changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"encoding/base64"
	"fmt"
	"net"
	"net/textproto"

	"github.com/migadu/go-pop3/pop3mem"
	"github.com/migadu/go-pop3/pop3server"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// sendCommands runs one session and returns the answer to the last command.
func sendCommands(server *pop3server.Server, commands ...string) string {
	near, far := net.Pipe()
	go server.ServeConn(far)
	c := textproto.NewConn(near)
	defer c.Close()
	answer := must(c.ReadLine())
	for _, command := range commands {
		must(c.Cmd("%s", command))
		answer = must(c.ReadLine())
	}
	return answer
}

func main() {
	for _, password := range []string{" open sesame", "open sesame "} {
		store := pop3mem.New()
		store.AddUser("ann", password)
		server := pop3server.New(pop3server.Options{NewSession: store.NewSession, InsecureAuth: true})
		plain := base64.StdEncoding.EncodeToString([]byte("\x00ann\x00" + password))
		fmt.Printf("%q by PASS: %s\n", password, sendCommands(server, "USER ann", "PASS "+password))
		fmt.Printf("%q by AUTH: %s\n", password, sendCommands(server, "AUTH PLAIN "+plain))
	}
}
GO
go mod init finding 2>/dev/null
go get github.com/migadu/go-pop3/pop3server@v0.1.8 2>/dev/null
go run . | tee got
diff - got <<'WANT'
" open sesame" by PASS: +OK Authentication successful
" open sesame" by AUTH: +OK Authentication successful
"open sesame " by PASS: -ERR [AUTH] authentication failed
"open sesame " by AUTH: +OK Authentication successful
WANT
