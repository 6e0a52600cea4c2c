package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
)

const (
	ringSize = 5
	// maxCopies is the documented bound on the deliveries that one message causes.
	maxCopies = 200
)

// hostileScripts holds accounts with the most expensive Sieve scripts. The rules do not
// check their mail.
type hostileScripts struct {
	heavy []lab.Account
	ring  []lab.Account // each redirects to all the others

	mu       sync.Mutex // held during a play
	ringSent int
}

// addHostileScripts prepares the accounts of the fault kind hostilescripts.
func (f *field) addHostileScripts(ctx context.Context) error {
	h := &hostileScripts{}
	// add activates the last script. The others have the names 0, 1 and so on.
	add := func(to *[]lab.Account, name string, scripts ...string) error {
		a := lab.Account{Address: name + "@altmail.example", Password: "password-of-a-hostile-script"}
		*to = append(*to, a)
		err := f.c.AddAccount(ctx, f.c.Nodes[0], a)
		for i := 0; i < len(scripts) && err == nil; i++ {
			_, err = f.c.Pipe(ctx, f.c.Nodes[0], scripts[i], "sieve", "put", a.Address, fmt.Sprint(i), fmt.Sprint("--activate=", i == len(scripts)-1))
		}
		return err
	}
	large := "if false {" + strings.Repeat("stop;", 100_000) + "}"
	if err := add(&h.heavy, "large-scripts", large+"#0", large+"#1", large+"#2", `require "include";`+numbered(3, `include "%d";`)); err != nil {
		return err
	}
	if err := add(&h.heavy, "many-mailboxes", `require ["fileinto", "mailbox", "variables"]; if header :matches "subject" "*" {`+
		numbered(32, `fileinto :create "${1}-%d`+strings.Repeat("/a", 20)+`";`)+"}"); err != nil {
		return err
	}
	for i := range ringSize {
		script := `require "copy";`
		for k := 1; k < ringSize; k++ {
			script += fmt.Sprintf(`redirect :copy "ring%d@altmail.example";`, (i+k)%ringSize)
		}
		if err := add(&h.ring, fmt.Sprint("ring", i), script); err != nil {
			return err
		}
	}
	f.scripts = h
	return nil
}

// playHostileScripts floods the accounts with heavy scripts at every node, and sends the
// ring a message without Message-ID at each. No node counts as faulty meanwhile.
func playHostileScripts(ctx context.Context, f *field, rng *rand.Rand) error {
	h := f.scripts
	h.mu.Lock()
	defer h.mu.Unlock()
	over := f.rec.recordFault("hostile scripts on all nodes")
	defer over()
	ctx, cancel := context.WithTimeout(ctx, randomDuration(rng, 3*time.Second, 10*time.Second))
	defer cancel()
	send := func(at *lab.Node, to lab.Account) bool {
		raw := fmt.Appendf(nil, "From: writer@example.org\r\nSubject: %x\r\n\r\ntext\r\n", time.Now().UnixNano())
		return client.Deliver(at.LMTP, true, sender, []string{to.Address}, raw, 6*time.Second)[0].Done
	}
	var wg sync.WaitGroup
	for _, n := range f.c.Nodes {
		h.ringSent++
		first := h.ring[rng.IntN(ringSize)]
		wg.Go(func() { send(n, first) })
		for i := range 4 * len(h.heavy) {
			wg.Go(func() {
				for ctx.Err() == nil {
					send(n, h.heavy[i%len(h.heavy)])
					waitInRound(ctx, 200*time.Millisecond) // bounds the mail that the checks must read
				}
			})
		}
	}
	wg.Wait()
	copies, err := h.countCopies(f.c.Nodes[rng.IntN(len(f.c.Nodes))])
	if err != nil {
		f.rec.logLine("could not count the mail of the redirect ring: %v", err) // another fault may be the cause
		return nil
	}
	if copies > maxCopies*h.ringSent {
		return fmt.Errorf("the redirect ring made %d copies of %d messages", copies, h.ringSent)
	}
	f.rec.logLine("the redirect ring has %d copies of %d messages so far", copies, h.ringSent)
	return nil
}

// countCopies returns the number of messages in the ring's accounts.
func (h *hostileScripts) countCopies(at *lab.Node) (copies int, err error) {
	for _, a := range h.ring {
		c, err := client.DialIMAP(at.IMAP, a.Address, a.Password, 6*time.Second)
		if err != nil {
			return 0, err
		}
		box, err := c.Select("INBOX", "")
		c.Close()
		if err != nil {
			return 0, err
		}
		copies += int(box.Exists)
	}
	return copies, nil
}
