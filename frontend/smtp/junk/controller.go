package junk

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"altmail.se/altmail/frontend/mailauth"
)

const (
	// controllerTimeout bounds one request to the controller.
	controllerTimeout = 20 * time.Second
	// minLearned is how many messages of each class rspamd must have learned before its classifier
	// judges. It is rspamd's default of min_learns, and the value in deploy/filter/classifier.conf.
	minLearned = 200
)

// These are the names of the classifiers in deploy/filter/classifier.conf.
const (
	activeClassifier = "bayes"
	nextClassifier   = "next"
)

// requirement says what the classifier must think of a lesson in order to learn it. Only our
// configuration checks that; see deploy/filter/altmail.lua.
type requirement string

const (
	requireNothing    requirement = ""
	requireUndisputed requirement = "undisputed" // it does not give the opposite verdict
	requireConfirmed  requirement = "confirmed"  // it gives the same verdict
)

// lessonResult is what became of a lesson.
type lessonResult int

const (
	skipped  lessonResult = iota // it is gone, has too few words, or is known already
	declined                     // it does not meet the classifier's condition
	learned
)

// classifierState describes the classifier that judges mail.
type classifierState struct {
	// isRenewable is set if rspamd has our configuration, in which a node may replace the classifier.
	isRenewable bool
	// generation names the sample that a renewable classifier has learned. It is empty before the first.
	generation string
	// hasStorage is false if rspamd has nowhere to keep lessons.
	hasStorage bool
	learned    [classes]int
}

// canJudge reports whether a classifier with these numbers of lessons gives verdicts.
func canJudge(lessons [classes]int) bool {
	return min(lessons[classWanted], lessons[classJunk]) >= minLearned
}

// controller is a client of rspamd's controller.
type controller struct {
	rspamd   rspamd
	password string
}

// call is rspamd.call with the password and a timeout.
func (c controller) call(ctx context.Context, path string, h http.Header, body []byte) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, controllerTimeout)
	defer cancel()
	if c.password != "" {
		h.Set("Password", c.password)
	}
	return c.rspamd.call(ctx, path, h, body)
}

// getState requests a path, and returns the state in the answer.
func (c controller) getState(ctx context.Context, path string) (classifierState, error) {
	answer, err := c.call(ctx, path, http.Header{}, nil)
	if err != nil {
		return classifierState{}, err
	}
	if answer.status != http.StatusOK {
		return classifierState{}, statusError(answer.status)
	}
	return parseState(answer.body)
}

// readState returns the state of the classifier, with our configuration or any other.
func (c controller) readState(ctx context.Context) (classifierState, error) {
	state, err := c.getState(ctx, "/plugins/altmail/state")
	if errors.Is(err, statusError(http.StatusNotFound)) || (err == nil && !state.isRenewable) {
		return c.readStatistics(ctx)
	}
	return state, err
}

// readStatistics is readState for an operator's own configuration. rspamd updates these numbers only
// about once a minute.
func (c controller) readStatistics(ctx context.Context) (classifierState, error) {
	return c.getState(ctx, "/stat")
}

// parseState decodes an answer of deploy/filter/altmail.lua, or of rspamd's /stat.
func parseState(body []byte) (classifierState, error) {
	var answer struct {
		Renewable  bool
		Generation string
		Ham, Spam  int32
		Statfiles  []struct {
			Symbol   string
			Revision float64 // the number of lessons
		}
	}
	if json.Unmarshal(body, &answer) != nil {
		return classifierState{}, errors.New("rspamd's statistics are malformed")
	}
	state := classifierState{
		isRenewable: answer.Renewable,
		generation:  answer.Generation,
		hasStorage:  answer.Renewable || len(answer.Statfiles) > 0,
		learned:     [classes]int{classWanted: int(max(answer.Ham, 0)), classJunk: int(max(answer.Spam, 0))},
	}
	for _, file := range answer.Statfiles {
		class := classWanted
		if strings.Contains(file.Symbol, "SPAM") {
			class = classJunk
		}
		state.learned[class] = max(state.learned[class], int(min(file.Revision, 1<<30)))
	}
	return state, nil
}

// beginGeneration empties the next classifier.
func (c controller) beginGeneration(ctx context.Context, name string) error {
	_, err := c.getState(ctx, "/plugins/altmail/begin?generation="+name)
	return err
}

// activateGeneration lets the next classifier judge mail, and erases the former one in the same step.
func (c controller) activateGeneration(ctx context.Context, name string) (classifierState, error) {
	state, err := c.getState(ctx, "/plugins/altmail/activate?generation="+name)
	if err != nil {
		return classifierState{}, err
	}
	if state.generation != name {
		return classifierState{}, errors.New("the new classifier is lost, because Redis has restarted or serves another node too")
	}
	return state, nil
}

// learnMessage teaches a message to the named classifier, or to all if the name is empty.
func (c controller) learnMessage(
	ctx context.Context, classifier string, class class, required requirement, text []byte,
) (lessonResult, error) {
	path := "/learnham"
	if class == classJunk {
		path = "/learnspam"
	}
	h := http.Header{}
	if classifier != "" {
		h.Set("Classifier", classifier)
	}
	if required != requireNothing {
		h.Set("Altmail-Require", string(required))
	}
	answer, err := c.call(ctx, path, h, text)
	if err != nil {
		return skipped, err
	}
	if answer.status == http.StatusOK {
		return learned, nil
	}
	// With status 204, rspamd 3.4 gives its reason only in the status line.
	reason := answer.statusLine + string(answer.body)
	if strings.Contains(reason, "conditions denied") {
		return declined, nil
	}
	if answer.status/100 == 2 {
		return skipped, nil
	}
	// It reports some known messages with status 404.
	for _, text := range []string{"already learned", "already in class", "less tokens"} {
		if strings.Contains(reason, text) {
			return skipped, nil
		}
	}
	return skipped, statusError(answer.status)
}

// testHeader is the header of the test messages.
const testHeader = "From: test@altmail.invalid\r\nTo: test@altmail.invalid\r\nSubject: test\r\n\r\n"

// proveLearning teaches a message of random words, which no real mail has. With our configuration, it
// leaves the active classifier alone.
func (c controller) proveLearning(ctx context.Context, state classifierState) error {
	if !state.hasStorage {
		return errors.New("its classifier has no Redis server")
	}
	text := bytes.NewBufferString(testHeader)
	for range 20 {
		text.WriteString(strings.ToLower(rand.Text()[:10]) + "\r\n")
	}
	classifier := ""
	if state.isRenewable {
		classifier = nextClassifier
	}
	result, err := c.learnMessage(ctx, classifier, classJunk, requireNothing, text.Bytes())
	if err != nil {
		return err
	}
	// rspamd's own condition declines a lesson that the classifier has got right already.
	if result == skipped || (result == declined && state.isRenewable) {
		return errors.New("it has ignored the test message")
	}
	return nil
}

// ProveFilter returns nil if rspamd recognises a test message as spam, and learns another. The
// addresses of its normal worker and its controller are host:port or unix:path. The controller's
// password may be empty.
func ProveFilter(ctx context.Context, workerAddress, controllerAddress, password string) error {
	// Every spam filter knows this pattern: https://spamassassin.apache.org/gtube/.
	const gtube = "XJS*C4JDBQADN1.NSBN3*2IDNEN*GTUBE-STANDARD-ANTI-UBE-TEST-EMAIL*C.34X\r\n"
	limited, cancel := context.WithTimeout(ctx, controllerTimeout)
	defer cancel()
	m := &Message{ID: "test", Helo: "localhost", Auth: &mailauth.Result{}, Raw: []byte(testHeader + gtube)}
	found, err := newRspamd(workerAddress).scan(limited, m)
	if err != nil {
		return fmt.Errorf("rspamd does not judge: %w", err)
	}
	if found.Action != Junk && found.Action != Refuse {
		return errors.New("rspamd does not judge: it has not recognised the test message as spam")
	}

	c := controller{newRspamd(controllerAddress), password}
	state, err := c.readState(ctx)
	if err != nil {
		return fmt.Errorf("rspamd does not learn: %w", err)
	}
	if err := c.proveLearning(ctx, state); err != nil {
		return fmt.Errorf("rspamd does not learn: %w", err)
	}
	return nil
}
