package junk

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
)

// fakeController answers as rspamd 3.4 does with deploy/filter. TestTrainingOfRspamd in
// bench/e2e/inbound runs the real one.
type fakeController struct {
	mu sync.Mutex
	// isForeign stands for an operator's own configuration, and lacksRedis for Debian's default.
	isForeign, lacksRedis bool
	// onLesson, if set, runs before each lesson. It returns the status of a failure, or 0.
	onLesson func(text string) int
	// judges makes the classifier recognise the texts that begin with "spam" or "good".
	judges bool

	active, next fakeClassifier
}

type fakeClassifier struct {
	generation string
	lessons    map[string]class // by their text
}

func (c *fakeClassifier) countLessons() (counts [classes]int) {
	for _, class := range c.lessons {
		counts[class]++
	}
	return counts
}

// change runs edit between two requests.
func (c *fakeController) change(edit func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	edit()
}

func (c *fakeController) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	counts := c.active.countLessons
	switch {
	case r.Header.Get("Password") != "secret":
		w.WriteHeader(http.StatusUnauthorized)
	case r.URL.Path == "/learnspam":
		c.learnMessage(w, r, classJunk)
	case r.URL.Path == "/learnham":
		c.learnMessage(w, r, classWanted)
	case r.URL.Path == "/stat" && c.lacksRedis:
		io.WriteString(w, `{"statfiles":[]}`)
	case r.URL.Path == "/stat":
		fmt.Fprintf(w, `{"statfiles":[{"symbol":"BAYES_SPAM","revision":%d},{"symbol":"BAYES_HAM","revision":%d}]}`,
			counts()[classJunk], counts()[classWanted])
	case c.isForeign:
		w.WriteHeader(http.StatusNotFound)
	default:
		name := r.FormValue("generation")
		if strings.HasSuffix(r.URL.Path, "/begin") {
			c.next = fakeClassifier{generation: name}
		}
		if strings.HasSuffix(r.URL.Path, "/activate") && c.next.generation == name {
			c.active, c.next = c.next, fakeClassifier{}
		}
		fmt.Fprintf(w, `{"renewable":true,"generation":%q,"spam":%d,"ham":%d}`,
			c.active.generation, counts()[classJunk], counts()[classWanted])
	}
}

func (c *fakeController) learnMessage(w http.ResponseWriter, r *http.Request, taught class) {
	body, _ := io.ReadAll(r.Body)
	text := strings.TrimSpace(string(body))
	if c.onLesson != nil {
		if status := c.onLesson(text); status != 0 {
			w.WriteHeader(status)
			return
		}
	}
	prefixes := [classes]string{classWanted: "good", classJunk: "spam"}
	required := requirement(r.Header.Get("Altmail-Require"))
	isDisputed := c.judges && strings.HasPrefix(text, prefixes[1-taught])
	isConfirmed := c.judges && strings.HasPrefix(text, prefixes[taught])
	if c.lacksRedis || (required == requireUndisputed && isDisputed) || (required == requireConfirmed && !isConfirmed) {
		sendRawAnswer(w, "HTTP/1.1 204 all learn conditions denied learning ham in next\r\n\r\n")
		return
	}
	to := &c.active
	if r.Header.Get("Classifier") == nextClassifier {
		to = &c.next
	}
	if to.lessons == nil {
		to.lessons = map[string]class{}
	}
	to.lessons[text] = taught
}

func sendRawAnswer(w http.ResponseWriter, answer string) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	io.WriteString(conn, answer)
}

func TestProveFilter(t *testing.T) {
	for _, c := range []struct {
		action     string
		controller *fakeController
		want       string
	}{
		{"reject", &fakeController{}, "<nil>"},
		{"add header", &fakeController{isForeign: true}, "<nil>"},
		{"no action", &fakeController{}, "does not judge"},
		{"reject", &fakeController{isForeign: true, lacksRedis: true}, "no Redis server"},
		{"reject", &fakeController{onLesson: func(string) int { return 500 }}, "does not learn"},
		{"reject", &fakeController{onLesson: func(string) int { return 204 }}, "does not learn"},
	} {
		worker := serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, `{"action":%q}`, c.action) })
		err := ProveFilter(t.Context(), worker, serveHTTP(t, c.controller.ServeHTTP), "secret")
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("got %v, want %s", err, c.want)
		}
		c.controller.change(func() {
			if !c.controller.isForeign && len(c.controller.active.lessons) > 0 {
				t.Error("the active classifier has learned the test message")
			}
		})
	}
}

func TestErrorsQuoteNoAnswer(t *testing.T) {
	for _, answer := range []string{"HTTP/1.1 500 <marker>\r\n\r\nmarker", "HTTP/1.1 208 known\r\nmarker\r\n\r\n"} {
		address := serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) { sendRawAnswer(w, answer) })
		_, err := controller{rspamd: newRspamd(address)}.learnMessage(t.Context(), "", classJunk, requireNothing, []byte("text"))
		if err == nil || strings.Contains(err.Error(), "marker") {
			t.Errorf("%q gave the error %v", answer, err)
		}
	}
}

func FuzzClassifierState(f *testing.F) {
	f.Add(`{"renewable":true,"generation":"1","ham":64,"spam":-1}`)
	f.Add(`{"statfiles":[{"revision":1e300,"symbol":"BAYES_SPAM"},{"revision":-1e300}]}`)
	f.Fuzz(func(t *testing.T, answer string) {
		state, _ := parseState([]byte(answer))
		if min(state.learned[classJunk], state.learned[classWanted]) < 0 {
			t.Fatalf("%+v", state)
		}
	})
}
