package provider

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"sync"

	"altmail.se/altmail/bench/lab/client"
)

// lessonRecorder stands in for the controller of an empty rspamd.
type lessonRecorder struct {
	mu     sync.Mutex
	taught map[string]int // by subject
}

// ServeHTTP implements http.Handler.
func (l *lessonRecorder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	text, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.taught[client.Header(text, "Subject")]++
	fmt.Fprint(w, `{"statfiles": [{"symbol": "BAYES_SPAM"}, {"symbol": "BAYES_HAM"}]}`)
}

func (l *lessonRecorder) listTaught() map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.taught)
}

func (a *account) mayTeach() bool {
	return a.canLogIn() && !a.locked && !a.optedOut
}

func (r *run) toggleTraining(a *account) error {
	flag := "--no-training"
	if a.optedOut {
		flag = "--training"
	}
	ok, err := r.runUnless(a.isClosed(), "", "account", "set", a.address, flag)
	if ok {
		a.optedOut = !a.optedOut
	}
	return err
}

// trainFilter stores a message that is marked as spam, and lets all nodes teach an empty filter.
// Each must teach that message if its account may teach, and none may teach deleted mail.
func (r *run) trainFilter(a *account) error {
	name, raw := r.composeMail(stranger)
	stored := refused
	err := r.useIMAP(a, func(c *client.IMAP) (err error) {
		_, _, answer := c.Append(inbox, []string{"$Junk"}, raw)
		stored, err = r.judgeStoring(a, answer, findUploadRefusal(a))
		a.addMessage(name, inbox, stored)
		return err
	})
	if err != nil {
		return err
	}
	taught, err := r.recordSamples()
	if err != nil {
		return err
	}
	if stored == done && a.mayTeach() && taught[name] < len(r.cluster.Nodes) {
		return fmt.Errorf("only %d nodes have taught %s", taught[name], name)
	}
	for subject := range taught {
		if r.texts[subject] != nil && !r.isTeachable(subject) {
			return fmt.Errorf("%s was taught, but is deleted or belongs to an account that must not teach", subject)
		}
	}
	return nil
}

// isTeachable reports whether an account that may teach can have a message outside its trash.
func (m *model) isTeachable(name string) bool {
	isKept := func(m message) bool { return m.name == name && !m.isHidden() && m.folder != trash }
	for _, a := range m.listLiving() {
		if a.mayTeach() && a.countMail(isKept) > 0 {
			return true
		}
	}
	return false
}

// recordSamples turns the training on until all nodes are done, and returns how often each subject
// was taught.
func (r *run) recordSamples() (map[string]int, error) {
	recorder := &lessonRecorder{taught: map[string]int{}}
	server := httptest.NewServer(recorder)
	defer server.Close()
	err := r.runCommand("config", "set", "junk.rspamd_controller", server.Listener.Addr().String())
	if err != nil {
		return nil, err
	}
	err = r.awaitIdleTrainers(true)
	if err != nil {
		return nil, err
	}
	err = r.runCommand("config", "unset", "junk.rspamd_controller")
	if err != nil {
		return nil, err
	}
	return recorder.listTaught(), r.awaitIdleTrainers(false)
}

// awaitIdleTrainers waits until the training is on or off at each node, and has no work left.
func (r *run) awaitIdleTrainers(wantOn bool) error {
	for _, n := range r.cluster.Nodes {
		err := r.awaitSuccess("the training at "+n.Name, func() error {
			metrics, err := n.ReadMetrics(r.ctx)
			if err != nil {
				return err
			}
			pending, isOn := metrics["altmail_junk_lessons_pending"]
			if isOn != wantOn || pending > 0 {
				return fmt.Errorf("it is on: %t, with %.0f lessons left", isOn, pending)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
