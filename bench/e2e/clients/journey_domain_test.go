//go:build e2e

package clients

import (
	"fmt"
	"strings"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/emersion/go-imap/v2"

	labclient "altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/receiver"
	"altmail.se/altmail/cluster/testkit"
)

const (
	ownDomain  = "erikas-bakery.example"
	ownAddress = "info@" + ownDomain
	friend     = "friend@former.example"
)

// addOwnDomain moves a domain in from the old provider, with only the keyboard and the records on the page.
func (j *journey) addOwnDomain() {
	b := j.browser
	atOldProvider := j.receiveAtOldProvider()
	oldMX := ownDomain + " MX 10 " + oldHost
	j.names.addRecords("former.example MX 10 %s\n%s", oldHost, oldMX)

	b.follow("Own domains")
	j.typeAndEnter("Domain pending", "domain", ownDomain)
	j.names.addRecords("%s", j.readRecords()[0])
	j.typeAndEnter("Domain verified", "Check now", "")
	b.expectText("Verified. Its mail does not come here.")
	j.typeAndEnter("Domain with an address", "local", "info")
	j.submitMail(j.customer.Address, ownAddress, "before the move")
	j.awaitMessage(atOldProvider, "before the move")

	j.names.setRecords(strings.Replace(j.names.records, oldMX, strings.Join(j.readRecords()[1:], "\n"), 1))
	j.typeAndEnter("Domain with a catch-all", "Turn the catch-all on", "")
	j.typeAndEnter("Domain ready", "Check now", "")
	b.expectText("All needed records are right.")
	b.follow("All domains")
	b.expectText("Ready.")
	j.deliverMail("anybody@"+ownDomain, "an order")
	j.expectSubject("INBOX", "an order")
	j.submitMail(ownAddress, friend, "from the bakery")
	j.verifySignature(j.awaitMessage(atOldProvider, "from the bakery"))
}

// addFilter sorts the mail for the own address into a new folder.
func (j *journey) addFilter() {
	j.browser.sendByKeyboard("Filters", "field", "r", "text", ownAddress, "folder", "Bakery", "password", j.customer.Password)
	j.deliverMail(ownAddress, "a second order")
	j.expectSubject("Bakery", "a second order")
}

// typeAndEnter goes to a field or button with the Tab key, types keys there, and presses Enter.
func (j *journey) typeAndEnter(view, name, keys string) {
	j.browser.tabTo(name)
	j.browser.load(view, chromedp.KeyEvent(keys+"\r"))
}

// readRecords returns the needed records on the page as lines of a zone file, the proof first.
func (j *journey) readRecords() (lines []string) {
	rows, err := chromedp.Run(j.browser.ctx, chromedp.Evaluate[[][]string](
		`[...document.querySelectorAll("section > .records tr:has(td)")].map(row => [
			...[...row.querySelectorAll("b,code")].map(e => e.innerText), row.innerText.match(/Priority (\d+)/)?.[1] ?? ""])`))
	testkit.NoError(j, err)
	for _, row := range rows {
		kind, name, value, priority := row[0], row[1], row[2], row[3]
		if kind == "TXT" {
			value = `"` + value + `"`
		}
		lines = append(lines, fmt.Sprintf("%s %s %s %s", strings.TrimPrefix(name+"."+ownDomain, "@."), kind, priority, value))
	}
	return lines
}

func composeLetter(from, to, subject string) []byte {
	return fmt.Appendf(nil, "From: %s\r\nTo: %s\r\nSubject: %s\r\nDate: %s\r\n\r\nHello.\r\n",
		from, to, subject, time.Now().Format(time.RFC1123Z))
}

// submitMail logs in with one of the customer's addresses, and sends from it.
func (j *journey) submitMail(from, to, subject string) {
	sender := labclient.Sender{Address: from, Password: j.customer.Password}
	testkit.NoError(j, labclient.Dialer{Timeout: journeyWait}.Submit(j.ctx, j.h.Nodes[1].Submission, sender, to, composeLetter(from, to, subject)))
}

func (j *journey) deliverMail(to, subject string) {
	testkit.NoError(j, labclient.Deliver(j.h.Nodes[2].SMTP, false, friend, []string{to}, composeLetter(friend, to, subject), journeyWait)[0].Err)
}

func (j *journey) expectSubject(folder, subject string) {
	c := j.dialIMAP(j.h.Nodes[0].IMAPS, journeyMailHost, j.customer)
	defer c.Close()
	_, err := c.Select(folder, nil).Wait()
	testkit.NoError(j, err)
	found, err := c.Search(&imap.SearchCriteria{Header: []imap.SearchCriteriaHeaderField{{Key: "Subject", Value: subject}}}, nil).Wait()
	testkit.NoError(j, err)
	if n := len(found.AllSeqNums()); n != 1 {
		j.Fatalf("%s has %q %d times", folder, subject, n)
	}
}

// receiveAtOldProvider accepts all mail on port 25 of the old provider's host.
func (j *journey) receiveAtOldProvider() <-chan string {
	sink := make(chan string, 16)
	listener, err := j.dovecot.Listen(j.dovecot.Addr.String() + ":25")
	testkit.NoError(j, err)
	server := testkit.Must(receiver.Start(receiver.Config{Listener: listener, OnMessage: func(m receiver.Message) error {
		sink <- string(m.Raw)
		return nil
	}}))
	j.Cleanup(func() { testkit.NoError(j, server.Close()) })
	return sink
}

func (j *journey) awaitMessage(sink <-chan string, subject string) (raw string) {
	select {
	case raw = <-sink:
	case <-time.After(journeyWait):
	}
	if !strings.Contains(raw, subject) {
		j.Fatalf("the old provider did not get %q, but %q", subject, raw)
	}
	return raw
}

// verifySignature lets OpenDKIM look up the key at the name server, which lacks the optional records.
func (j *journey) verifySignature(raw string) {
	config := j.file("opendkim.conf", fmt.Sprintf("Mode v\nNameservers %s\n", j.names.Addr))
	verdict := j.run("opendkim", "-x", config, "-t", j.file("signed", raw))
	if !strings.Contains(verdict, "d="+ownDomain) || !strings.Contains(verdict, "succeeded") {
		j.Errorf("OpenDKIM says: %s", verdict)
	}
}
