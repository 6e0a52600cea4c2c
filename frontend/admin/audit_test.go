package admin

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/reflect/protoreflect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/storetest"
)

// Every call is either audited or has a stated reason why not.
func TestEveryCallHasARule(t *testing.T) {
	calls := map[string]bool{}
	methods := adminpb.File_admin_proto.Services().ByName("Admin").Methods()
	for i := range methods.Len() {
		m := methods.Get(i)
		name := fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name())
		calls[name] = true
		r, ok := rules[name]
		switch {
		case !ok:
			t.Errorf("%s has no rule in audit_rules.go: is it audited, or why not?", name)
		case (r.verb == "") == (r.why == ""):
			t.Errorf("%s needs a verb, or a reason for not being audited", name)
		case r.object != "" && m.Input().Fields().ByName(protoreflect.Name(r.object)) == nil:
			t.Errorf("%s: the request has no field %s", name, r.object)
		}
	}
	for name := range rules {
		if !calls[name] {
			t.Errorf("%s is no call any more", name)
		}
	}
}

// oneMember is the member store of one node; nothing else of it is asked here.
type oneMember struct {
	member.Store
	self cluster.NodeID
}

func (r oneMember) Nodes() ([]member.Node, error) {
	return []member.Node{{ID: r.self, Name: "one"}}, nil
}

// alone is a node without others.
type alone struct{ cluster.Peers }

func (alone) Handle(cluster.Method, cluster.Handler) {}

// connected are clients that are logged in.
type connected struct {
	mu   sync.Mutex
	open []imap.SessionInfo
}

func (c *connected) Sessions() []imap.SessionInfo {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.open)
}

func (c *connected) Kick(match func(imap.SessionInfo) bool) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := len(c.open)
	c.open = slices.DeleteFunc(c.open, match)
	return n - len(c.open)
}

// socket serves the API of a store as a node does, on a unix socket.
func socket(t *testing.T, s *storetest.Stack) adminpbconnect.AdminClient {
	return socketWith(t, s, &connected{})
}

const pageURL = "https://example.org/account/"

func newServer(s *storetest.Stack, c *connected) *Server {
	self := cluster.NodeID{1}
	clients := session.NewCluster(session.ClusterConfig{Self: self, Server: c, Peers: alone{}, Groups: s})
	log := s.Commit.NewAudit(audit.Config{Self: self, Ring: s.Ring})
	cfg := provisiontest.NewConfig(s)
	cfg.Audit = log
	cfg.Clients = clients
	cfg.Settings.Policy = func() provision.Policy { return provision.Policy{Page: pageURL} }
	rules := provision.New(cfg)
	logins := access.New(rules, nil)
	return New(Config{
		Tokens: token.Table{Lookup: s.Lookup, Commit: s.Commit},
		Lookup: s.Lookup, Commit: s.Commit, Audit: log,
		Members: &member.Manager{Config: member.Config{Store: oneMember{self: self}}}, Log: slog.New(slog.DiscardHandler),
		Clients: clients, Provision: rules, Billing: billing.New(rules, s.Now),
		Access: logins, Exporter: export.New(rules, logins, nil),
	})
}

func socketWith(t *testing.T, s *storetest.Stack, c *connected) adminpbconnect.AdminClient {
	t.Helper()
	srv := newServer(s, c)
	path := filepath.Join(t.TempDir(), "s")
	l, err := Listen(path)
	testkit.NoError(t, err)
	// A handler may go on after its client has given up, and must end before the store does.
	var running sync.RWMutex
	api := srv.API()
	h := &http.Server{ConnContext: ConnContext, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if running.TryRLock() {
			defer running.RUnlock()
			api.ServeHTTP(w, r)
		}
	})}
	done := make(chan struct{})
	go func() { defer close(done); _ = h.Serve(l) }()
	tr := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", path)
	}}
	t.Cleanup(func() {
		tr.CloseIdleConnections()
		if err := h.Close(); err != nil {
			t.Error(err)
		}
		<-done
		running.Lock()
	})
	return adminpbconnect.NewAdminClient(&http.Client{Transport: tr}, "http://altmail")
}

func call[Req, Resp any](t *testing.T, f func(context.Context, *Req) (*Resp, error), req *Req) (*Resp, connect.Code) {
	t.Helper()
	r, err := f(t.Context(), req)
	if err != nil {
		return nil, connect.CodeOf(err)
	}
	return r, 0
}

func history(t *testing.T, c adminpbconnect.AdminClient, q *adminpb.ListAuditRequest) (out []string) {
	t.Helper()
	me, err := user.Current()
	testkit.NoError(t, err)
	r, code := call(t, c.ListAudit, q)
	if code != 0 {
		t.Fatal(code)
	}
	for _, x := range r.Records {
		if x.Node != "one" || !strings.HasSuffix(x.Who, me.Username) {
			t.Errorf("record %d is by %s on %s", x.Number, x.Who, x.Node)
		}
		line := x.Verb + " " + x.Object + " " + x.Outcome
		if x.Detail != "" {
			line += " " + x.Detail
		}
		out = append(out, line)
	}
	return out
}

// One call is one record, whatever it takes to do it.
func TestCallsAreAudited(t *testing.T) {
	s := storetest.New(t)
	c := socket(t, s)
	const anna = "anna@example.org"
	pw := []byte("correct horse battery")
	call(t, c.AddAccount, &adminpb.AddAccountRequest{Address: anna, Password: pw})
	call(t, c.AddAccount, &adminpb.AddAccountRequest{Address: anna, Password: pw[1:]})
	call(t, c.ShowAccount, &adminpb.ShowAccountRequest{Address: anna})
	call(t, c.SetPassword, &adminpb.SetPasswordRequest{Address: anna, Password: pw})
	call(t, c.SetPassword, &adminpb.SetPasswordRequest{Address: string(pw), Password: pw})
	call(t, c.SetQuota, &adminpb.SetQuotaRequest{Address: anna, QuotaBytes: new(uint64(1 << 30))})
	call(t, c.SetMask, &adminpb.SetMaskRequest{Address: anna, Capabilities: []string{"MOVE"}})
	call(t, c.SuspendAccount, &adminpb.SuspendAccountRequest{Address: anna})
	call(t, c.ResumeAccount, &adminpb.ResumeAccountRequest{Address: anna})
	call(t, c.AddAddress, &adminpb.AddAddressRequest{Account: anna, Address: "post@example.org"})
	call(t, c.RemoveAddress, &adminpb.RemoveAddressRequest{Address: "post@example.org"})
	call(t, c.BeginImport, &adminpb.BeginImportRequest{Address: anna, Source: "there", AcceptRisk: []string{RiskMix}})
	for _, box := range []string{"a", "b"} {
		if _, code := call(t, c.OpenImport, &adminpb.OpenImportRequest{Address: anna, Mailbox: box}); code != 0 {
			t.Error(code)
		}
	}
	st, err := c.ExportAccount(t.Context(), &adminpb.ExportAccountRequest{Address: anna})
	testkit.NoError(t, err)
	for st.Receive() {
	}
	testkit.NoError(t, st.Err())
	call(t, c.CloseAccount, &adminpb.CloseAccountRequest{Address: anna, Now: true})
	want := []string{
		"domain add example.org done",
		"account add " + anna + " done",
		"account add " + anna + " failed already_exists",
		"account passwd " + anna + " done",
		"account passwd  failed not_found", // the input may have been the password
		"account set " + anna + " done quota",
		"account set " + anna + " done mask",
		"account suspend " + anna + " done",
		"account resume " + anna + " done",
		"address add post@example.org done",
		"address remove post@example.org done",
		"account import " + anna + " begun accept-risk=mix-mail",
		"account export " + anna + " begun",
		"account close " + anna + " done now",
	}
	if got := history(t, c, &adminpb.ListAuditRequest{}); !slices.Equal(got, want) {
		t.Errorf("the log is\n%q, want\n%q", got, want)
	}
	if got := history(t, c, &adminpb.ListAuditRequest{Verb: "address"}); !slices.Equal(got, want[9:11]) {
		t.Errorf("addresses: %q", got)
	}
	if got := history(t, c, &adminpb.ListAuditRequest{Account: anna, After: 11}); !slices.Equal(got, []string{want[11], want[12], want[13]}) {
		t.Errorf("of a closed account: %q", got)
	}
	if got := history(t, c, &adminpb.ListAuditRequest{Account: anna, Verb: "address"}); !slices.Equal(got, want[9:11]) {
		t.Errorf("addresses of a closed account: %q", got)
	}
	v, code := call(t, c.VerifyAudit, &adminpb.VerifyAuditRequest{})
	if code != 0 || !v.Intact || v.Records != uint64(len(want)) || v.Days != 400 {
		t.Errorf("verified: %v, %v", v, code)
	}
	call(t, c.AddAccount, &adminpb.AddAccountRequest{Address: anna, Password: pw})
	if got := history(t, c, &adminpb.ListAuditRequest{Account: anna}); !slices.Equal(got, want[1:2]) {
		t.Errorf("of the address's next owner: %q", got)
	}
}

// Nobody reads a mailbox, or changes anything, when it can not be recorded.
func TestNothingWithoutRecord(t *testing.T) {
	s := storetest.New(t)
	c := socket(t, s)
	s.AddAccount("anna@example.org", "secret")
	s.Solo(cluster.Directory).Before(func(cluster.Proposal) error { return cluster.ErrUnavailable })
	st, err := c.ExportAccount(t.Context(), &adminpb.ExportAccountRequest{Address: "anna@example.org"})
	testkit.NoError(t, err)
	if st.Receive() {
		t.Errorf("a mailbox was read: %v", st.Msg())
	}
	if code := connect.CodeOf(st.Err()); code != connect.CodeUnavailable {
		t.Errorf("the export ended with %v", st.Err())
	}
}

func TestPeriodIncludesBothEnds(t *testing.T) {
	period := &adminpb.ListAuditRequest{Since: 10, Until: 20}
	for ms, want := range map[int64]bool{9_999: false, 10_000: true, 20_999: true, 21_000: false} {
		if got := isInPeriod(period, time.UnixMilli(ms)); got != want {
			t.Errorf("%d ms: got %v", ms, got)
		}
	}
}
