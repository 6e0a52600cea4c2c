package population

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"github.com/miekg/dns"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
	"altmail.se/altmail/frontend/provider/stripe"
)

// stepTime limits each wait for the nodes.
const stepTime = 30 * time.Minute

// site is a cluster in a scratch directory. All requests go to its first node.
type site struct {
	accounts int
	dir      string
	cluster  *lab.Cluster
	first    *lab.Node
	resolver *dns.Server
	admin    adminpbconnect.AdminClient
	web      *http.Client
	log      io.Writer
	began    time.Time
}

// withSite calls work with a site in scratch, whose first node is configured but has no data.
func withSite(ctx context.Context, bin, scratch string, accounts int, log io.Writer, work func(*site) error) error {
	resolver, err := startResolver()
	if err != nil {
		return err
	}
	s := &site{accounts: accounts, resolver: resolver, log: log, began: time.Now()}
	launch := lab.Launch{Bin: bin, Dir: scratch, DefaultCache: true, Settings: s.formatSettings, Patience: stepTime}
	configure := func(l lab.Launch, ctx context.Context) (*lab.Cluster, error) {
		s.dir = l.Dir
		return l.Configure(ctx)
	}
	err = launch.RunInScratch(ctx, configure, func(c *lab.Cluster) error {
		s.cluster = c
		s.first = c.Nodes[0]
		s.admin = adminpbconnect.NewAdminClient(makeSocketClient(s.first.Socket), "http://altmail")
		s.web = makeSocketClient(s.locateWebSocket(s.first.Name))
		errs := []error{work(s)}
		for _, n := range c.Nodes {
			errs = append(errs, n.Kill()) // the data is not needed any more
		}
		return errors.Join(errs...)
	})
	if err != nil {
		err = fmt.Errorf("%d accounts: %w", accounts, err)
	}
	return errors.Join(err, resolver.Shutdown())
}

func (s *site) logStep(step string) {
	fmt.Fprintf(s.log, "%d accounts, %s: %s\n", s.accounts, time.Since(s.began).Round(time.Second), step)
}

// startResolver starts a DNS server that knows no name, so that the checks of domains stay on loopback.
func startResolver() (*dns.Server, error) {
	started := make(chan error, 2)
	server := &dns.Server{
		Addr:              "127.0.0.1:0",
		Net:               "udp",
		NotifyStartedFunc: func() { started <- nil },
		Handler: dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			_ = w.WriteMsg(new(dns.Msg).SetRcode(query, dns.RcodeNameError)) // the node asks again
		}),
	}
	go func() { started <- server.ListenAndServe() }()
	if err := <-started; err != nil {
		return nil, err
	}
	return server, nil
}

func (s *site) locateWebSocket(node string) string {
	return filepath.Join(s.dir, node, "web.sock")
}

// formatSettings returns the tables that a node needs besides those of package lab.
func (s *site) formatSettings(node string) string {
	return fmt.Sprintf("[web]\nplain = [%q]\nbehind_proxy = true\n[outbound]\nloopback_only = true\nresolver = %q\n",
		"unix:"+s.locateWebSocket(node), s.resolver.PacketConn.LocalAddr())
}

func makeSocketClient(socket string) *http.Client {
	return &http.Client{Timeout: stepTime, Transport: &http.Transport{
		MaxIdleConnsPerHost: fillers,
		IdleConnTimeout:     time.Second,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}
}

// startFirst starts the first node, and waits until it is ready.
func (s *site) startFirst(ctx context.Context) error {
	if err := s.cluster.StartNode(ctx, s.first); err != nil {
		return err
	}
	return s.cluster.WaitReady(ctx, s.first)
}

// waitForAccounts waits until the first node can count the accounts of each plan. A node that is
// ready may still be loading its account table.
func (s *site) waitForAccounts(ctx context.Context) error {
	return s.cluster.WaitFor(ctx, "the account table", 20*time.Millisecond, func() (bool, error) {
		_, err := s.admin.ListPlans(ctx, &adminpb.ListPlansRequest{})
		if connect.CodeOf(err) == connect.CodeUnavailable {
			return false, nil
		}
		return err == nil, err
	})
}

// waitForAddress waits until the only node has announced its cluster port. The population was made
// with another one, which a grant or a join token would name until then.
func (s *site) waitForAddress(ctx context.Context) error {
	return s.cluster.WaitFor(ctx, "the node's new address", 20*time.Millisecond, func() (bool, error) {
		status, err := s.admin.ClusterStatus(ctx, &adminpb.ClusterStatusRequest{})
		if err != nil {
			return false, err
		}
		c, err := new(net.Dialer).DialContext(ctx, "tcp", status.Nodes[0].Address)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		return true, c.Close()
	})
}

// runCommand runs an altmail command on the first node.
func (s *site) runCommand(ctx context.Context, args ...string) error {
	_, err := s.cluster.Pipe(ctx, s.first, "", args...)
	return err
}

// errUnavailable is the webhook's answer 503, after which Stripe repeats the event.
var errUnavailable = errors.New("the webhook is unavailable")

// postEvent sends an event of Stripe as a reverse proxy passes it on, which leaves out the cost of TLS.
func (s *site) postEvent(ctx context.Context, event []byte) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://mail."+homeDomain+"/billing/stripe", bytes.NewReader(event))
	if err != nil {
		return err
	}
	r.Header.Set("X-Forwarded-Proto", "https")
	r.Header.Set("X-Forwarded-For", "127.0.0.1")
	r.Header.Set(stripe.SignatureHeader, stripe.SignEvent(event, stripeSecret, time.Now()))
	answer, err := s.web.Do(r)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	switch {
	case err != nil:
		return err
	case answer.StatusCode == http.StatusServiceUnavailable:
		return errUnavailable
	case answer.StatusCode != http.StatusOK:
		return fmt.Errorf("the webhook answers %s: %.200s", answer.Status, text)
	}
	return nil
}

// copyNode copies the data and the unlock key of a stopped node from one folder to another.
func copyNode(from, to string) error {
	data := filepath.Join(to, "data")
	if err := os.MkdirAll(data, 0o700); err != nil {
		return err
	}
	if err := os.CopyFS(data, os.DirFS(filepath.Join(from, "data"))); err != nil {
		return err
	}
	key, err := os.ReadFile(filepath.Join(from, "unlock.key"))
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(to, "unlock.key"), key, 0o600)
}
