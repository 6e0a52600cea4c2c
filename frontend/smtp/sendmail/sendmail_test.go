package sendmail

import (
	"bytes"
	"errors"
	"fmt"
	"net/mail"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"altmail.se/altmail/frontend/message"
)

func TestParseArgs(t *testing.T) {
	for line, want := range map[string]*Options{
		"-FCronDaemon -i -B8BITMIME -oem root": {To: []string{"root"}, Name: "CronDaemon", IgnoreDots: true},
		"-oi -f a@b.example -t":                {From: "a@b.example", IgnoreDots: true, HeaderRecipients: true},
		"-ti -ra -N never -odi -bm":            {From: "a", IgnoreDots: true, HeaderRecipients: true},
		"a -v -B 7BIT -- -t b":                 {To: []string{"a", "-t", "b"}},
		"-q":                                   {NoMessage: true},
		"-bs":                                  {SMTP: true},
		"-q root":                              nil, "-bi -t": nil, "-bp": nil, "-i": nil, "root -f": nil, "-z root": nil, "--config=x root": nil,
	} {
		got, err := ParseArgs(strings.Fields(line))
		if e, ok := errors.AsType[*Error](err); !reflect.DeepEqual(got, want) || want == nil && (!ok || e.Code != exUsage) {
			t.Errorf("%s: got %+v, %v", line, got, err)
		}
	}
}

func TestReadInput(t *testing.T) {
	const text = "a.\n..\n.\r\nb"
	for ignore, want := range map[bool]string{true: text, false: "a.\n..\n"} {
		if got, err := (&Options{IgnoreDots: ignore}).ReadInput(iotest.OneByteReader(strings.NewReader(text))); string(got) != want || err != nil {
			t.Errorf("-i %t: got %q, %v", ignore, got, err)
		}
	}
}

var web = origin{user: "www", host: "node1.example.se", domain: "example.se", operator: "you@example.org"}

func TestSenderIsAligned(t *testing.T) {
	for want, g := range map[string]origin{
		"www@node1.example.se":       web,
		"postmaster+a@example.se":    {user: "a", host: "node1.notexample.se", domain: "example.se"},
		"postmaster+anna@example.se": {user: "anna", host: "node1.example.se", domain: "example.se", hostIsOurs: true},
	} {
		if got := g.formatSender(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestRewriteHeader(t *testing.T) {
	const (
		received = "Received: by node1.example.se (altmail, from user www) id 0a1b;\n\tThu, 01 Jan 1970 00:00:00 +0000\n"
		known    = "Date: Thu, 01 Jan 1970 00:00:00 +0000\nMessage-ID: <1@x>\n"
		from     = "From: \"www on node1\" <www@node1.example.se>\n"
	)
	for in, want := range map[string]string{
		"From: root (Cron Daemon)\nTo: root\nBcc: b@example.org\n\n10%\r20%\x00\n": "From: \"Cron Daemon (www on node1)\" <www@node1.example.se>\n" + known +
			"X-Original-From: root (Cron Daemon)\nTo: \"root\" <you@example.org>\n\n10%\n20%\n",
		"From : \"anna@example.se\" <anna@example.se>\nno field": from + "Reply-To: <anna@example.se>\n" + known +
			"X-Original-From: \"anna@example.se\" <anna@example.se>\n\nno field\n",
	} {
		got, err := web.rewriteHeader(normalizeText([]byte("From root Thu Jan  1\n"+known+in)), &Options{}, "0a1b", time.Unix(0, 0).UTC())
		if err != nil || string(got) != strings.ReplaceAll(received+want, "\n", "\r\n") {
			t.Errorf("%q: %v\n%s", in, err, got)
		}
	}
}

// FuzzSender checks that no input changes the sender (P11).
func FuzzSender(f *testing.F) {
	f.Add("-t -Fa\r\nFrom:b@example.se", "To: root\rFROM\t: a@example.se\nFrom\n : b@example.se\nSender: c@example.se\n\nx")
	f.Add("-f\"a\r\nFrom:b\"@example.se root", " folded\n")
	f.Add("root", "")
	f.Fuzz(func(t *testing.T, line, text string) {
		o, err := ParseArgs(strings.Split(line, " "))
		if err != nil {
			return
		}
		raw := normalizeText([]byte(text))
		listRecipients(o, raw)
		if raw, err = web.rewriteHeader(raw, o, "0a1b", time.Now()); err != nil {
			return
		}
		from, err := mail.ParseAddressList(string(message.Lookup(raw, "From")))
		if err != nil || len(from) != 1 || from[0].Address != "www@node1.example.se" || len(message.LookupAll(raw, "From")) != 1 ||
			message.Lookup(raw, "Sender") != nil || message.Lookup(raw, "Message-ID") == nil || bytes.IndexByte(raw, 0) >= 0 {
			t.Errorf("%v\n%q", err, raw)
		}
	})
}

const dialogue = "DATA\r\nehlo x\r\nMAIL FROM:<a@b.example> BODY=8BITMIME\r\nRCPT TO:<>\r\nRCPT TO: root\r\nRCPT TO:<c@d.example>\r\nDATA\r\n..a\r\n.\r\n" +
	"MAIL FROM:<>\nRCPT TO:<e>\nDATA\n.\nMAIL FROM:<>\nRCPT TO:<f>\nDATA\ncut off\n"

func TestServeSMTP(t *testing.T) {
	var out strings.Builder
	var sent []string
	err := new(Options).ServeSMTP(strings.NewReader(dialogue), &out, func(o *Options, text []byte) error {
		if sent = append(sent, fmt.Sprintf("%s %s %s", o.From, o.To, text)); len(sent) > 1 {
			return refuse(exUnavailable, "down")
		}
		return nil
	})
	codes := strings.Join(regexp.MustCompile(`(?m)^\d+ `).FindAllString(out.String(), -1), "")
	if err == nil || codes != "220 503 250 250 501 250 250 354 250 250 250 354 451 250 250 354 " || !reflect.DeepEqual(sent, []string{"a@b.example [root c@d.example] .a\r\n", " [e] "}) {
		t.Errorf("%v, %q\n%s", err, sent, &out)
	}
}

// FuzzServeSMTP checks that each message has recipients and is confirmed once.
func FuzzServeSMTP(f *testing.F) {
	f.Add(dialogue)
	f.Fuzz(func(t *testing.T, input string) {
		var out strings.Builder
		sent := 0
		err := new(Options).ServeSMTP(strings.NewReader(input), &out, func(o *Options, _ []byte) error {
			if sent++; len(o.To) == 0 || len(o.To) > maxRecipients {
				t.Errorf("%d recipients", len(o.To))
			}
			return nil
		})
		if strings.Count(out.String(), "250 queued") != sent {
			t.Errorf("%d messages, %v\n%s", sent, err, &out)
		}
	})
}
