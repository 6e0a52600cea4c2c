package provider

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/garage"
)

const (
	// customers is the least number of accounts. A new customer replaces an erased one.
	customers = 3
	// pullEvery is the number of steps between two regular backups. The nodes keep their logs for
	// only 22 seconds, and without those no moment between two snapshots can be restored.
	pullEvery = 15
	// patience is the deadline of each wait and each client.
	patience = 90 * time.Second
)

// Options describe a run.
type Options struct {
	Bin   string // built with the tag faults
	Dir   string // empty; it gets the nodes, the store and the backups
	Seed  uint64
	Steps int
	// RTT is the round trip time between any two nodes.
	RTT time.Duration
	// MaxStall, if set, is how long a node that is behind may apply nothing.
	MaxStall time.Duration
	// Progress gets a line for each step.
	Progress io.Writer
}

// Failure reports a broken rule.
type Failure struct {
	Seed uint64
	Err  error
	// Steps lists the steps that touched the account, or all steps if no account is at fault.
	Steps []string
}

// Error implements error.
func (f *Failure) Error() string {
	return fmt.Sprintf("seed %d: %v\nthe steps that led there:\n%s", f.Seed, f.Err, strings.Join(f.Steps, "\n"))
}

// accountError is an error that concerns one customer.
type accountError struct {
	customer string
	error
}

// blameAccount attributes an error to an account, unless it is nil or has one.
func blameAccount(a *account, err error) error {
	_, blamed := errors.AsType[accountError](err)
	if err == nil || blamed {
		return err
	}
	return accountError{a.customer, fmt.Errorf("%s (%s): %w", a.customer, a.address, err)}
}

// record describes a step that was played.
type record struct {
	text      string
	customers []string // none stands for all
}

// run is the state of a run. Only the model goes back in a restore.
type run struct {
	Options
	*model
	ctx     context.Context
	cluster *lab.Cluster
	store   *garage.Cluster
	web     *http.Client
	old     oldProvider
	began   time.Time

	rng     *rand.Rand // of the current step
	node    *lab.Node  // serves the current step
	records []record
	texts   map[string][]byte // of all messages, by name
	serial  int               // makes names unique
	offset  time.Duration     // of the nodes' clocks
	payers  map[string]*payer // by customer

	forwarded []string // the names of the messages that went to an address with a forward

	attached      bool // the cluster has a bucket
	storeDown     bool
	webhookBroken bool
	resolver      resolver
	backups       backups
	stalls        stallWatch

	load   Load      // nil except in a soak test
	spared *lab.Node // if set, no action ends this node

	operations, unknowns int
}

// Play plays one seed. It returns a *Failure if the cluster breaks a rule.
func Play(ctx context.Context, o Options) error {
	return playScript(ctx, o, nil, (*run).playSteps)
}

// playScript starts a provider, and calls script for its steps. load may be nil.
func playScript(ctx context.Context, o Options, load Load, script func(*run) error) (err error) {
	r := &run{Options: o, ctx: ctx, load: load, began: time.Now(), texts: map[string][]byte{}, web: newWebClient()}
	r.payers = map[string]*payer{}
	defer func() { err = errors.Join(err, r.stopProcesses()) }()
	if o.MaxStall > 0 {
		watching, stop := context.WithCancel(ctx)
		defer stop()
		r.stalls.limit = o.MaxStall
		go r.stalls.watchNodes(watching)
	}
	r.beginStep(0, "start")
	err = r.startProvider()
	if err != nil {
		return fmt.Errorf("seed %d could not start: %w", o.Seed, err)
	}
	err = script(r)
	if err != nil {
		return r.describeFailure(err)
	}
	return nil
}

func (r *run) playSteps() error {
	choices := listChoices(r.rng)
	for i := 1; i <= r.Steps; i++ {
		chosen := r.chooseAction(i, choices)
		if i == r.Steps/2 {
			chosen = brokenWebhook
		}
		err := r.playStep(i, chosen)
		if err != nil {
			return err
		}
	}
	r.beginStep(r.Steps+1, "end")
	return r.verifyEnd()
}

// chooseAction returns the action of a step. The choice has its own generator, so that no answer of
// the cluster changes it.
func (r *run) chooseAction(number int, choices []action) action {
	return choices[rand.New(rand.NewPCG(uint64(number), r.Seed)).IntN(len(choices))]
}

// playStep plays an action, and then pulls the regular backup if that is due.
func (r *run) playStep(number int, chosen action) error {
	r.beginStep(number, chosen.name)
	err := r.playAction(chosen)
	if err != nil {
		return err
	}
	if number%pullEvery != 0 || r.storeDown {
		return nil
	}
	r.beginStep(number, "the backup's timer")
	return r.pullBackup(nil)
}

// listChoices repeats each action by its weight. A seed favors some actions on accounts threefold, because rare
// combinations need several steps of the same few kinds.
func listChoices(rng *rand.Rand) []action {
	var choices []action
	for _, a := range actions {
		weight := a.weight
		if rng.IntN(4) == 0 && a.kind&global == 0 {
			weight *= 3
		}
		choices = append(choices, slices.Repeat([]action{a}, weight)...)
	}
	return choices
}

func (r *run) playAction(chosen action) error {
	r.node = pickOne(r, r.listRunning())
	err := r.observeAccounts()
	if err != nil {
		return err
	}
	for len(r.listLiving()) < customers {
		err = r.signUp()
		if err != nil {
			return err
		}
	}
	if chosen.kind&whole != 0 {
		err = r.startAll()
		if err != nil {
			return err
		}
	}
	if chosen.kind&destructive != 0 {
		r.saveMoment()
	}
	a := r.pickAccount(chosen.suits)
	if chosen.kind&global != 0 {
		err = chosen.play(r, a)
	} else {
		r.touchAccount(a)
		err = blameAccount(a, chosen.play(r, a))
	}
	if err != nil {
		return err
	}
	return r.observeAccounts()
}

// pickAccount returns an account, in most cases one that suits.
func (r *run) pickAccount(suits func(*account) bool) *account {
	all := r.listLiving()
	suited := slices.DeleteFunc(slices.Clone(all), func(a *account) bool { return suits == nil || !suits(a) })
	if r.rng.IntN(5) == 0 || len(suited) == 0 {
		return pickOne(r, all)
	}
	return pickOne(r, suited)
}

// pickOther returns another account than a, and notes that the step touches it.
func (r *run) pickOther(a *account) *account {
	other := pickOne(r, r.listOthers(a))
	r.touchAccount(other)
	return other
}

func pickOne[T any](r *run, from []T) T {
	return from[r.rng.IntN(len(from))]
}

// makeName returns a name that the run has not used, also before a restore.
func (r *run) makeName(prefix string) string {
	r.serial++
	return fmt.Sprint(prefix, r.serial)
}

// readClock returns the time of the nodes.
func (r *run) readClock() time.Time {
	return time.Now().Add(r.offset).UTC()
}

func (r *run) beginStep(number int, name string) {
	if len(r.records) > 0 {
		fmt.Fprintf(r.Progress, "%5.1fs %s\n", time.Since(r.began).Seconds(), r.records[len(r.records)-1].text)
	}
	r.rng = rand.New(rand.NewPCG(r.Seed, uint64(number)))
	r.records = append(r.records, record{text: fmt.Sprintf("%3d %s %s", number, r.readClock().Format(time.DateOnly), name)})
}

// noteStep adds a detail to the description of the current step.
func (r *run) noteStep(format string, args ...any) {
	r.records[len(r.records)-1].text += "; " + fmt.Sprintf(format, args...)
}

func (r *run) touchAccount(a *account) {
	last := &r.records[len(r.records)-1]
	last.customers = append(last.customers, a.customer)
	r.noteStep("%s", a.customer)
}

// noteEvent describes something that happened to an account, whatever the step is about.
func (r *run) noteEvent(a *account, what string) {
	last := &r.records[len(r.records)-1]
	if len(last.customers) > 0 {
		last.customers = append(last.customers, a.customer)
	}
	r.noteStep("(%s %s)", a.customer, what)
}

func (r *run) describeFailure(err error) *Failure {
	f := &Failure{Seed: r.Seed, Err: err}
	blamed, ok := errors.AsType[accountError](err)
	for _, step := range r.records {
		if !ok || len(step.customers) == 0 || slices.Contains(step.customers, blamed.customer) {
			f.Steps = append(f.Steps, step.text)
		}
	}
	return f
}

// finalError ends awaitSuccess at once.
type finalError struct{ error }

// awaitSuccess calls try until it succeeds or returns a finalError. The pauses grow, so that a long wait
// leaves the CPU to the nodes.
func (r *run) awaitSuccess(what string, try func() error) error {
	return r.awaitSuccessWithin(patience, what, try)
}

// awaitSuccessWithin is awaitSuccess with its own time limit.
func (r *run) awaitSuccessWithin(limit time.Duration, what string, try func() error) error {
	ctx, cancel := context.WithTimeout(r.ctx, limit)
	defer cancel()
	for pause := 30 * time.Millisecond; ; pause = min(pause*3/2, 2*time.Second) {
		last := try()
		final, ok := errors.AsType[finalError](last)
		if ok {
			return final.error
		}
		err := r.checkProcesses()
		if err != nil || last == nil {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("waited in vain for %s: %w", what, last)
		case <-time.After(pause):
		}
	}
}

// The exit codes that a run expects.
const (
	exitPartly      = 3
	exitUnavailable = 69
	exitTryAgain    = 75
	exitNotAllowed  = 77
)

// tryCommand runs a command at the step's node, and returns all that it printed and its exit
// code. It repeats the command while the cluster is unavailable.
func (r *run) tryCommand(stdin string, args ...string) (lab.Result, error) {
	var result lab.Result
	err := r.awaitSuccess("altmail "+strings.Join(args, " "), func() error {
		var err error
		result, err = r.cluster.Run(r.ctx, stdin, append(args, "--config", r.node.Config)...)
		if err != nil {
			return finalError{err}
		}
		if result.Code == exitUnavailable || result.Code == exitTryAgain {
			return errors.New(result.Stderr)
		}
		return nil
	})
	return result, err
}

// pipeCommand runs a command that must succeed, and returns its standard output.
func (r *run) pipeCommand(stdin string, args ...string) (string, error) {
	result, err := r.tryCommand(stdin, args...)
	if err != nil {
		return "", err
	}
	return strings.TrimSpace(result.Stdout), expectCode(result, 0)
}

// runCommand runs a command that must succeed, and notes it.
func (r *run) runCommand(args ...string) error {
	_, err := r.runUnless(false, "", args...)
	return err
}

// runUnless runs a command that must be refused if isForbidden is set, and must succeed otherwise.
// It reports whether the command took effect.
func (r *run) runUnless(isForbidden bool, stdin string, args ...string) (bool, error) {
	r.noteStep("%s", strings.Join(args, " "))
	result, err := r.tryCommand(stdin, args...)
	if err != nil {
		return false, err
	}
	if isForbidden {
		r.noteStep("refused")
		return false, expectCode(result, exitNotAllowed)
	}
	return result.Code == 0, expectCode(result, 0)
}

func expectCode(result lab.Result, code int) error {
	if result.Code != code {
		return fmt.Errorf("altmail %s exits with %d, not %d: %s%s", strings.Join(result.Args, " "), result.Code, code, result.Stdout, result.Stderr)
	}
	return nil
}
