package smtp

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// household is a provider with four accounts, the alias bo2 and the group team of anna, bo and cia.
// It sends its queue on request.
type household struct {
	*provider
	accounts []*lookup.Account // anna, bo, cia and dag
	lmtp     *Server
	outside  []string // the recipients at other providers that have got a copy
	injected int
}

func newHousehold(t *testing.T) *household {
	p := newProvider(t)
	h := &household{provider: p}
	h.accounts = []*lookup.Account{p.anna, p.bo, p.s.Account("cia@here.example", "secret"), p.s.Account("dag@here.example", "secret")}
	testkit.NoError(t, p.s.Commit.AddAddress(t.Context(), p.bo.ID(), "bo2@here.example"))
	p.setGroup("team@here.example", h.accounts[:3]...)
	p.filter("")
	testkit.NoError(t, p.s.Commit.ActivateScript(t.Context(), p.anna, ""))
	h.lmtp = p.startLMTP()
	return h
}

// startLMTP returns a server that takes the local entries of the queue.
func (p *provider) startLMTP() *Server {
	var config Config
	p.change = func(c *Config) { config = *c }
	p.connect(LMTP)
	p.change = nil
	server, _ := start(p, nil, LMTP, func(c *Config) { *c = config })
	return server
}

func qualifyName(name string) string {
	if strings.Contains(name, "@") {
		return name
	}
	return name + "@here.example"
}

// arrange applies rules such as "anna>bo,cia" for a forward and "anna: SCRIPT" for a script.
func (h *household) arrange(rules ...string) {
	for _, rule := range rules {
		if name, script, isScript := strings.Cut(rule, ": "); isScript {
			a := h.s.Open(testkit.Must(h.s.Lookup.AccountByAddress(qualifyName(name))).ID)
			testkit.NoError(h, h.s.Commit.PutScript(h.Context(), a, "s", []byte(`require ["copy", "envelope", "reject"];`+script)))
			testkit.NoError(h, h.s.Commit.ActivateScript(h.Context(), a, "s"))
			continue
		}
		name, list, _ := strings.Cut(rule, ">")
		var targets []string
		for target := range strings.SplitSeq(list, ",") {
			targets = append(targets, qualifyName(target))
		}
		testkit.NoError(h, h.s.Commit.SetForward(h.Context(), qualifyName(name), targets))
	}
}

func (h *household) receive(names ...string) {
	h.Helper()
	h.connect(MX).talk(dialogue("<x@far.example>", joinRecipients(names...), "From: x@far.example", "250"))
}

// sendQueue makes attempts until the queue is empty. Each local recipient must take its copy.
func (h *household) sendQueue() {
	h.Helper()
	for {
		entries, texts := h.listQueue()
		if len(entries) == 0 {
			return
		}
		for n, e := range entries {
			finished := &commit.Finished{}
			for i, to := range e.To {
				h.sendCopy(e.From, to.Address, texts[n])
				finished.Results = append(finished.Results, commit.RecipientResult{Index: i, Status: mailstore.Delivered})
			}
			testkit.Must(h.s.Commit.Finish(h.Context(), commit.NewOp(), e, finished))
		}
	}
}

func (h *household) sendCopy(from, to, text string) {
	h.Helper()
	if !testkit.Must(h.s.Lookup.IsDeliveredHere(to)) {
		h.outside = append(h.outside, to)
		return
	}
	h.injected++
	if h.injected > 20 {
		h.Fatal("the copies do not end")
	}
	op := commit.NewOp()
	for range 2 { // the node dies before it has recorded the first result
		if r := h.lmtp.Inject(op, from, to, []byte(text)); r.Status != smtpclient.Delivered {
			h.Fatalf("the copy for %s got %+v", to, r)
		}
	}
}

// wantInboxes compares the number of messages of each account, which is one digit.
func (h *household) wantInboxes(want string) {
	h.Helper()
	got := ""
	for _, a := range h.accounts {
		got += fmt.Sprint(testkit.Must(a.Mailbox(lookup.Inbox)).Exists)
	}
	if got != want {
		h.Errorf("anna, bo, cia and dag have %s messages, want %s", got, want)
	}
}

func TestEachAccountGetsOneCopy(t *testing.T) {
	redirect := func(name, target string) string { return name + `: redirect "` + qualifyName(target) + `";` }
	redirectCopy := func(name, target string) string { return name + `: redirect :copy "` + qualifyName(target) + `";` }
	for name, c := range map[string]struct {
		rules   []string
		to      string
		inboxes string
		outside int
	}{
		"neighbour":                   {[]string{"anna>bo"}, "anna", "1100", 0},
		"chain":                       {[]string{"anna>bo", redirect("bo", "cia"), "cia>dag,x@out.example"}, "anna", "1011", 1},
		"itself":                      {[]string{"bo>bo"}, "bo", "0100", 0},
		"own alias":                   {[]string{"bo>bo2"}, "bo", "0100", 0},
		"redirect to own alias":       {[]string{redirectCopy("bo", "bo2")}, "bo", "0100", 0},
		"two addresses of a target":   {[]string{"anna>bo,bo2,bo+x"}, "anna", "1100", 0},
		"loop":                        {[]string{"anna>bo", "bo>anna"}, "anna", "1100", 0},
		"loop of redirects":           {[]string{redirectCopy("anna", "bo"), redirectCopy("bo", "anna")}, "anna", "1100", 0},
		"loop without copies":         {[]string{redirect("anna", "bo"), redirect("bo", "anna")}, "anna", "1000", 0},
		"loop with discard":           {[]string{"anna>bo", "bo>anna", "anna: discard;", "bo: discard;"}, "anna", "1000", 0},
		"both ends without copies":    {[]string{"anna>bo", "bo>anna", "anna: discard;", "bo: discard;"}, "anna bo", "1100", 0},
		"diamond":                     {[]string{"anna>bo,cia", "bo>dag", "cia>dag", "dag>x@out.example"}, "anna", "1111", 1},
		"three ways to a discard":     {[]string{"anna>bo,cia,dag", "bo>dag", "cia>dag", "dag>x@out.example", "dag: discard;"}, "anna", "1111", 1},
		"forwarder and target":        {[]string{"anna>bo", "bo>x@out.example"}, "anna bo", "1100", 1},
		"redirector and target":       {[]string{redirect("anna", "bo")}, "anna bo", "0100", 0},
		"the other address goes on":   {[]string{"anna>bo2", "bo2>x@out.example"}, "anna bo", "1100", 1},
		"the other address redirects": {[]string{"anna>bo2", `bo: if envelope "to" "bo2@here.example" { redirect "x@out.example"; }`}, "anna bo", "1100", 1},
		"two ways to a redirect":      {[]string{"anna>bo", redirectCopy("bo", "x@out.example")}, "anna bo", "1100", 1},
		"a member redirects":          {[]string{"bo>team", redirect("anna", "x@out.example")}, "team", "1110", 1},
		"to a group":                  {[]string{"dag>team,bo"}, "dag", "1111", 0},
		"back to the group":           {[]string{"bo>team", redirect("anna", "team+x")}, "team", "1110", 0},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHousehold(t)
			h.arrange(c.rules...)
			h.receive(strings.Fields(c.to)...)
			h.sendQueue()
			h.wantInboxes(c.inboxes)
			if len(h.outside) != c.outside {
				t.Errorf("copies left for %q, want %d", h.outside, c.outside)
			}
		})
	}
}

func TestSubmissionAndLMTPGiveOneCopy(t *testing.T) {
	for _, role := range []Role{Submission, LMTP} {
		h := newHousehold(t)
		h.arrange("bo>cia,anna")
		author := map[Role]string{Submission: "anna@here.example", LMTP: "x@far.example"}[role]
		c := h.connect(role)
		c.talk(dialogue("<"+author+">", joinRecipients("bo", "cia"), "From: "+author, "250"))
		h.sendQueue()
		h.wantInboxes("1110")
	}
}

func TestCatchAllGetsOneCopy(t *testing.T) {
	h := newHousehold(t)
	testkit.NoError(t, h.s.Commit.AddAddress(t.Context(), h.bo.ID(), "*@here.example"))
	h.arrange("*>unknown,anna", "anna>other")
	h.receive("anybody")
	h.sendQueue()
	h.wantInboxes("1100")
}

// Anybody can choose a Message-ID, so it must not keep another message away.
func TestEqualMessagesAreNoDuplicates(t *testing.T) {
	h := newHousehold(t)
	h.arrange("anna>bo")
	for range 2 {
		h.connect(MX).talk(dialogue("<x@far.example>", "<anna@here.example>", "Message-ID: <1@far.example>", "250"))
	}
	h.sendQueue()
	h.wantInboxes("2200")
}

// The second copy is stored between the first one's look at the account and its log entry.
func TestSimultaneousCopiesAreStoredOnce(t *testing.T) {
	h := newHousehold(t)
	h.arrange("bo>x@out.example")
	const text = "Received: by here.example\r\n\r\n"
	var hasBegun atomic.Bool
	inject := func(mark string) smtpclient.Result {
		return h.lmtp.Inject(commit.NewOp(), "", "bo@here.example", []byte("X-Loop: "+mark+"\r\n"+text))
	}
	h.s.Solo(h.bo.Group()).Before(func(cluster.Proposal) error {
		if !hasBegun.Swap(true) {
			if r := inject("cia"); r.Status != smtpclient.Delivered {
				t.Errorf("the second copy got %+v", r)
			}
		}
		return nil
	})
	if r := inject("anna"); r.Status != smtpclient.Delivered {
		t.Errorf("the first copy got %+v", r)
	}
	h.wantInboxes("0100")
	h.queue(1)
}

// The ways of a message may find different targets, because one names several addresses of the account
// or comes after a change.
func TestEarlierForwardHidesNoOtherTarget(t *testing.T) {
	h := newHousehold(t)
	for _, target := range []string{"x@out.example", "y@out.example"} {
		h.arrange("bo>" + target)
		h.sendCopy("", "bo@here.example", "Received: by here.example\r\n\r\n")
	}
	h.sendQueue()
	h.wantInboxes("0100")
	slices.Sort(h.outside)
	if want := []string{"x@out.example", "y@out.example"}; !slices.Equal(h.outside, want) {
		t.Errorf("copies left for %q, want %q", h.outside, want)
	}
}

func TestTargetIsLocatedAtDelivery(t *testing.T) {
	h := newHousehold(t)
	h.arrange("anna>anna@old.example")
	h.receive("anna")
	testkit.NoError(t, h.s.Commit.AddDomain(t.Context(), "old.example"))
	testkit.NoError(t, h.s.Commit.AddAddress(t.Context(), h.anna.ID(), "anna@old.example"))
	h.sendQueue()
	h.wantInboxes("1000")

	h.arrange("anna>bo")
	h.receive("anna")
	h.locate(lookup.Elsewhere)
	h.sendQueue()
	if !slices.Equal(h.outside, []string{"bo@here.example"}) {
		t.Errorf("copies left for %q, want one for bo", h.outside)
	}
}

// The queue retries a deferred copy and returns a failed one to the account that has forwarded it.
func TestTargetAnswersAsToAnyOtherSender(t *testing.T) {
	for name, c := range map[string]struct {
		disable   func(*household)
		code      string
		isUnknown bool
	}{
		"full": {func(h *household) {
			testkit.NoError(t, h.s.Commit.SetQuota(h.Context(), h.bo.ID(), 0, 1))
			h.receive("bo")
		}, "4.2.2", false},
		"unpaid":  {func(h *household) { h.setTerms(h.bo, lookup.StepDeferred, lookup.Plan{}) }, "4.2.1", false},
		"closed":  {func(h *household) { h.setTerms(h.bo, lookup.StepClosed, lookup.Plan{}) }, "5.2.1", true},
		"removed": {func(h *household) { testkit.NoError(t, h.s.RemoveAddress(h.bo.ID(), "bo2@here.example")) }, "5.1.1", true},
		"rejects": {func(h *household) { h.arrange(`bo: reject "no";`) }, "5.7.1", false},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHousehold(t)
			h.arrange("anna>bo2")
			c.disable(h)
			h.receive("anna")
			h.inbox(h.anna, 1)
			entries, texts := h.queue(1)
			r := h.lmtp.Inject(commit.NewOp(), entries[0].From, "bo2@here.example", []byte(texts[0]))
			if r.Code != c.code || (r.Cause == refusal.UnknownRecipient) != c.isUnknown || strings.Contains(r.Reply, "bo@") {
				t.Errorf("the copy got %+v, want the code %s and no main address", r, c.code)
			}
			if !strings.HasPrefix(entries[0].From, "fwd=") || entries[0].Forwarded != "anna@here.example" {
				t.Errorf("a bounce would not go to anna: %+v", entries[0].Envelope)
			}
		})
	}
}

func TestLockedTargetGetsOneCopy(t *testing.T) {
	h := newHousehold(t)
	_, _, err := h.s.Commit.LockAccount(t.Context(), h.bo.ID(), []byte("secret"))
	testkit.NoError(t, err)
	h.arrange("anna>bo,bo2")
	h.receive("anna")
	h.sendQueue()
	h.wantInboxes("1100")
}

func TestTargetBlocksTheAuthor(t *testing.T) {
	h := newHousehold(t)
	h.arrange("bo>anna", "cia>anna", "anna>dag")
	h.blockSenders("x@far.example")
	h.receive("bo", "cia")
	h.sendQueue()
	h.wantInboxes("0110")
	h.wantJunk(1)
}

func TestForwardedNoticeIsStoredOnce(t *testing.T) {
	h := newHousehold(t)
	const text = "Subject: your account is full\r\n\r\n"
	m := testkit.Must(ingest.Message([]byte(text)))
	to := commit.Recipient{Account: h.bo.ID(), Filter: delivery.NoticeFilter{Notice: &m}}
	testkit.NoError(t, h.s.Commit.Deliver(t.Context(), commit.NewOp(), &m, []commit.Recipient{to})[0])
	h.sendCopy("postmaster@here.example", "bo2@here.example", "DKIM-Signature: d=here.example\r\n"+text)
	h.wantInboxes("0100")
}
