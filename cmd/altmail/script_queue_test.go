package main

import (
	"encoding/base64"
	"regexp"
	"strconv"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"

	"altmail.se/altmail/bench/lab/receiver"
	"altmail.se/altmail/cmd/altmail/exit"
)

// deferLater defers the recipient "later" with a reply that would clear a terminal.
func deferLater(to string) error {
	if strings.HasPrefix(to, "later@") {
		return receiver.Refuse(450, [3]int{4, 2, 0}, "Try later\x1b[2J")
	}
	return nil
}

// cmdSmarthost starts a deferring relay at $RELAY, and may write it into a node's configuration.
func cmdSmarthost(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) > 1 {
		ts.Fatalf("usage: smarthost [NAME]")
	}
	relay, err := receiver.Start(receiver.Config{OnRcpt: deferLater})
	ts.Check(err)
	ts.Defer(func() { ts.Check(relay.Close()) })
	ts.Setenv("RELAY", relay.Addr)
	if len(args) == 0 {
		return
	}
	cmdConfigure(ts, false, []string{args[0], "smarthost", strconv.Quote(relay.Addr)})
	cmdConfigure(ts, false, []string{args[0], "smarthost_tls", `"none"`})
}

// cmdSubmit submits a message with the password in the file pw, and sets $ID to its queue id.
func cmdSubmit(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 3 {
		ts.Fatalf("usage: submit NAME FROM TO...")
	}
	c := dialLines(ts, "submission", plain(ts, args[0], "submission"))
	defer c.conn.Close()
	expect := func(line, code string) string {
		reply := c.say(line, "")
		if !strings.HasPrefix(reply, code) {
			ts.Fatalf("%q: %q, want %s", line, reply, code)
		}
		return reply
	}
	c.until("220 ")
	c.say("EHLO client.example", "250 ")
	expect("AUTH PLAIN "+base64.StdEncoding.EncodeToString([]byte("\x00"+args[1]+"\x00"+strings.TrimSpace(ts.ReadFile("pw")))), "235")
	expect("MAIL FROM:<"+args[1]+">", "250")
	for _, to := range args[2:] {
		expect("RCPT TO:<"+to+">", "250")
	}
	expect("DATA", "354")
	_, id, _ := strings.Cut(expect("From: "+args[1]+"\r\nSubject: Hello\r\n\r\nHello.\r\n.", "250"), " as ") // queued or stored
	ts.Setenv("ID", strings.Fields(id)[0])
}

// cmdPrints repeats a command until it succeeds with matching output. With -partly, it must exit with 3.
func cmdPrints(ts *testscript.TestScript, neg bool, args []string) {
	code := exit.Done
	if len(args) > 0 && args[0] == "-partly" {
		code, args = exit.Partly, args[1:]
	}
	if neg || len(args) < 2 {
		ts.Fatalf("usage: prints [-partly] PATTERN args...")
	}
	want := regexp.MustCompile("(?m)" + args[0])
	poll(ts, func() bool { return altmail(ts, args[1:]) == code && want.MatchString(ts.ReadFile("stdout")) },
		func() { ts.Fatalf("no match for %q after %s", args[0], patience) })
}
