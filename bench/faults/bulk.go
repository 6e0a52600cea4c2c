package faults

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/lan"
)

// bulkUser is the account that fills links. Its mail is no part of the history.
var bulkUser = lab.Account{Address: "bulk@altmail.example", Password: "the-password-of-the-bulk-user"}

var errBulkLost = errors.New("a large message is missing or damaged")

// chooseCapacity returns the limit of all links in the run of a seed.
func chooseCapacity(seed uint64) lan.Capacity {
	rng := rand.New(rand.NewPCG(seed, 998))
	return lan.Capacity{
		Rate:  []int64{20, 50, 100}[rng.IntN(3)] * lan.Mbit,
		Queue: []time.Duration{20, 100, 300}[rng.IntN(3)] * time.Millisecond,
	}
}

func (f *field) addBulkUser(ctx context.Context) error {
	return f.c.AddAccount(ctx, f.c.Nodes[0], bulkUser)
}

// playBulk uploads large messages at one node, and downloads them at another for a while. Other
// faults may break the transfers, but an acknowledged message must be there and whole.
func playBulk(ctx context.Context, f *field, rng *rand.Rand) error {
	up := f.c.Nodes[rng.IntN(len(f.c.Nodes))]
	down := f.c.Nodes[rng.IntN(len(f.c.Nodes))]
	over := f.rec.recordFault(fmt.Sprintf("uploads at %s and downloads at %s", up.Name, down.Name))
	defer over()
	ctx, cancel := context.WithTimeout(ctx, randomDuration(rng, 5*time.Second, 15*time.Second))
	defer cancel()
	var transfers errgroup.Group
	for range 3 {
		raw := client.Octets(fmt.Sprint("bulk", rng.Uint64()), 500_000+rng.IntN(4_000_000))
		transfers.Go(func() error {
			err := transferMessage(ctx, up, down, raw)
			if errors.Is(err, errBulkLost) || client.Denied(err) {
				return err
			}
			if err != nil {
				f.rec.logLine("bulk: %v", err)
			}
			return nil
		})
	}
	return transfers.Wait()
}

// transferMessage appends a message, fetches it until ctx ends, and expunges it.
func transferMessage(ctx context.Context, up, down *lab.Node, raw []byte) error {
	writer, err := client.DialIMAP(up.IMAP, bulkUser.Address, bulkUser.Password, 2*answerTime)
	if err != nil {
		return err
	}
	defer writer.Close()
	_, uid, err := writer.Append("INBOX", []string{`\Deleted`}, raw)
	if err != nil {
		return err
	}
	reader, err := client.DialIMAP(down.IMAP, bulkUser.Address, bulkUser.Password, 2*answerTime)
	if err != nil {
		return err
	}
	defer reader.Close()
	if _, err := reader.Do("SELECT INBOX"); err != nil {
		return err
	}
	for more := true; more; more = ctx.Err() == nil {
		fetched, err := reader.Fetch(fmt.Sprint(uid), "BODY.PEEK[]", "")
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(fetched, func(m client.Fetched) bool { return bytes.Equal(m.Data, raw) }) {
			return fmt.Errorf("%w: UID %d at %s", errBulkLost, uid, down.Name)
		}
	}
	return reader.Expunge(fmt.Sprint(uid))
}
