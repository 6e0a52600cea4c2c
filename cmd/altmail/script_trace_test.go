package main

import (
	"fmt"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"
)

// cmdReceive sends a file to a node's port for other servers, expects a reply that begins with
// CODE, and sets $ID to the id in it. FROM may have parameters after a space.
func cmdReceive(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 5 {
		ts.Fatalf("usage: receive NAME CODE FROM TO FILE")
	}
	c := dialLines(ts, "smtp", plain(ts, args[0], "smtp"))
	defer c.conn.Close()
	c.until("220 ")
	c.say("EHLO client.example", "250 ")
	from, parameters, _ := strings.Cut(args[2], " ")
	text := strings.ReplaceAll(ts.ReadFile(args[4]), "\n", "\r\n") + "."
	var reply string
	for _, line := range []string{fmt.Sprintf("MAIL FROM:<%s> %s", from, parameters), "RCPT TO:<" + args[3] + ">", "DATA", text} {
		if reply = c.say(line, ""); reply[0] > '3' {
			break
		}
	}
	if !strings.HasPrefix(reply, args[1]) {
		ts.Fatalf("the reply is %q, want %s", reply, args[1])
	}
	_, id, _ := strings.Cut(reply, "stored as ")
	ts.Setenv("ID", strings.TrimSpace(id))
}
