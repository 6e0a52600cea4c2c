package faults

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"altmail.se/altmail/bench/faults/sick"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
)

// sickKinds play the failures of package sick. Only a fault that runs alone can rely on a healthy
// majority, and so check that the service goes on (P12).
var sickKinds = []kind{
	{name: "sick", lan: true, disk: true, play: playSick},
	{name: "sickalone", lan: true, disk: true, alone: true, play: playSickAlone, prepare: (*field).addWitness},
}

// witness is the account that checks the service. Its mail is no part of the history.
var witness = lab.Account{Address: "witness@altmail.example", Password: "the-password-of-the-witness"}

// serviceTime limits the check of the service. It allows for a busy machine; the failover
// benchmark checks the promised times.
const serviceTime = 3 * time.Minute

func (f *field) addWitness(ctx context.Context) error {
	if f.hasWitness {
		return nil
	}
	f.hasWitness = true
	return f.c.AddAccount(ctx, f.c.Nodes[0], witness)
}

// playSick gives a node a random failure for a while.
func playSick(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	return f.runWithFailure(n, sick.Failures[rng.IntN(len(sick.Failures))], func() error {
		waitInRound(ctx, randomDuration(rng, 3*time.Second, 20*time.Second))
		return nil
	})
}

// playSickAlone gives a node a random failure until the service is back, even after the round's end.
func playSickAlone(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	failure := sick.Failures[rng.IntN(len(sick.Failures))]
	// Some failures do harm only after a while, when a queue has filled.
	earliest := time.Now().Add(randomDuration(rng, 5*time.Second, 15*time.Second))
	return f.checkService(context.WithoutCancel(ctx), n, failure, func() error {
		if time.Now().Before(earliest) {
			return errors.New("the failure has only just begun")
		}
		return nil
	})
}

// runWithFailure calls work while a node has a failure. Afterwards the node runs again.
func (f *field) runWithFailure(n *lab.Node, failure sick.Failure, work func() error) error {
	text := n.Name + ": " + failure.Text
	over := f.rec.recordFault(text)
	defer over()
	end, err := failure.Inject(n)
	if err != nil {
		return err
	}
	if err := errors.Join(work(), end()); err != nil {
		return fmt.Errorf("%s: %w", text, err)
	}
	if !n.Up() {
		return f.restartNode(n)
	}
	if failure.MayExit {
		return f.recordDiskRecovered(n)
	}
	return f.restartExited(n)
}

// checkService gives a node a failure until the other nodes accept mail, and all further checks
// pass. If the node cannot stay current, it must also drop a client in IDLE, without BYE.
func (f *field) checkService(ctx context.Context, n *lab.Node, failure sick.Failure, checks ...func() error) error {
	ctx, cancel := context.WithTimeout(ctx, serviceTime)
	defer cancel()
	if failure.Disables {
		var idle *client.IMAP
		err := f.retryChecks(ctx, func() (err error) {
			idle, err = sick.PatientDialer.IdleInInbox(ctx, n.IMAPS, witness.Address, witness.Password)
			return err
		})
		if err != nil {
			return fmt.Errorf("IDLE at %s before its failure: %w", n.Name, err)
		}
		checks = append(checks, watchSession(ctx, idle))
	}
	return f.runWithFailure(n, failure, func() error {
		// The deliveries come first, because only a node that gets mail can fall behind.
		accepts := func() error { return deliverToWitness(otherNodes(f.c, n)) }
		return f.retryChecks(ctx, append([]func() error{accepts}, checks...)...)
	})
}

// retryChecks runs checks in order until all pass. When ctx ends, it returns the last failure.
func (f *field) retryChecks(ctx context.Context, checks ...func() error) error {
	var last error
	err := f.c.Wait(ctx, func() (bool, error) {
		for _, check := range checks {
			last = check()
			if last != nil {
				return false, nil
			}
		}
		return true, nil
	})
	return errors.Join(last, err)
}

// deliverToWitness delivers a message that needs large packets through each node.
func deliverToWitness(nodes []*lab.Node) error {
	for _, n := range nodes {
		raw := client.Octets(fmt.Sprint("witness", rand.Uint64()), 20_000)
		answer := client.Deliver(n.SMTP, false, sender, []string{witness.Address}, raw, answerTime)[0]
		if !answer.Done {
			return fmt.Errorf("%s accepts no mail: %w", n.Name, answer.Err)
		}
	}
	return nil
}

// watchSession reads from a session in IDLE. It returns a check that passes if the connection has
// ended without BYE, and before ctx has closed it.
func watchSession(ctx context.Context, idle *client.IMAP) (check func() error) {
	session, end := context.WithCancelCause(ctx)
	go func() {
		defer idle.Close()
		end(idle.AwaitExists(math.MaxInt))
	}()
	return func() error {
		if session.Err() == nil || ctx.Err() != nil {
			return errors.New("its client in IDLE was not dropped without BYE")
		}
		if _, dropped := errors.AsType[*client.ConnError](context.Cause(session)); !dropped {
			return context.Cause(session)
		}
		return nil
	}
}
