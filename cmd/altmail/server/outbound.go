package server

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/report/tlsrpt"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore/commit"
)

// replyTime is how long a stopping node waits for other servers' replies to messages
// that it has sent completely. With the other steps of Stop it fits in the unit's
// TimeoutStopSec.
const replyTime = 25 * time.Second

// sender is the part of a node that sends mail to other providers.
type sender struct {
	runner   *queue.Runner
	client   atomic.Pointer[smtpclient.Client]
	keys     *sign.Keys
	reports  *tlsrpt.Reporter
	sieve    *delivery.Runner
	routes   *queue.RouteTable
	relays   *queue.Relays
	receipts *queue.ReceiptFile

	resolver *dns.Resolver // also for incoming mail

	// Once the sender is created, only applySettings changes these.
	clientConfig smtpclient.Config
	runnerConfig queue.Config    // without the settings that can change
	applied      config.Outbound // the settings in effect
	clientErr    error           // why the last settings gave no client

	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
	started time.Time
}

// createSender creates the queue's runner, and the parts that sign, filter and report mail.
func (n *Node) createSender() error {
	file := n.cfg.Outbound
	// A fault in the file keeps the node from starting; one in the cluster's settings must not.
	if _, err := loadSmarthost(file); err != nil {
		return err
	}
	client, err := outboundConfig(n.cfg)
	if err != nil {
		return err
	}
	s := &n.sender
	store := domaintable.Store{Lookup: n.lookup, Commit: n.commit, Ring: n.ring}
	s.resolver = client.Resolver
	s.routes = queue.NewRouteTable(store)
	client.Log = n.log
	client.IsClusterHost = n.isClusterHost
	client.Policies = queue.NewPolicyCache(store, n.log)
	client.Observe = func(session smtpclient.TLSSession) {
		if n.currentConfig().Outbound.TLSReports {
			s.reports.Observe(session)
		}
	}
	s.clientConfig = client
	s.runnerConfig = queue.Config{
		Brand:      n.describeBrand,
		Lookup:     n.lookup,
		Commit:     n.commit,
		Groups:     n.node,
		Self:       n.port.Self(),
		Host:       n.cfg.Host(),
		HelloNames: []string{file.HelloIPv4, file.HelloIPv6},
		Log:        n.log,
		MailLog:    n.mailLog,
		Receipts:   s.receipts,
		Routes:     s.routes,
		OthersUp:   n.listOthersUp,
		Local: func(op cluster.OpID, from, to string, raw []byte) smtpclient.Result {
			return n.lmtp.Inject(op, from, to, raw)
		},
	}
	s.runner = queue.New(s.runnerConfig)
	s.relays = &queue.Relays{Runner: s.runner}
	s.keys = sign.NewKeys(n.lookup)
	s.reports = n.newReporter(client)
	s.sieve = delivery.New(delivery.Config{
		Brand:   n.describeBrand,
		Lookup:  n.lookup,
		Queue:   s.runner,
		Keys:    s.keys,
		Host:    n.cfg.Host(),
		Version: Release(),
		MailLog: n.mailLog,
		Fair:    n.conns.Fair,
	})
	s.ctx, s.cancel = context.WithCancel(n.ctx)
	n.settings.Follow(s.applySettings)
	return nil
}

// isClusterHost reports whether a name is the mail host, a former one, or that of a member.
func (n *Node) isClusterHost(name string) bool {
	isOurs, err := n.provision.Domains.IsClusterHost(name)
	if err != nil {
		n.log.Warn("could not read the host names of the members", "err", err)
	}
	return isOurs
}

// applySettings reconfigures the runner, with a new SMTP client if that has changed. It also does
// so if it returns the error of a relay whose password cannot be read.
func (s *sender) applySettings(cfg *config.Config) error {
	o := cfg.Outbound
	smarthost, passwordErr := loadSmarthost(o)
	sameOptions := o.AllowPrivate == s.applied.AllowPrivate && o.ReplyTimeout == s.applied.ReplyTimeout
	sameClient := s.client.Load() != nil && smarthost == s.clientConfig.Smarthost && sameOptions
	if sameClient && reflect.DeepEqual(o, s.applied) {
		return passwordErr
	}
	if !sameClient {
		s.clientErr = s.replaceClient(o, smarthost)
		if s.clientErr != nil {
			return s.clientErr
		}
	}
	s.applied = o
	runner := addQueueSettings(s.runnerConfig, o)
	runner.Client = s.client.Load()
	s.runner.Reconfigure(runner)
	return passwordErr
}

// replaceClient creates a new SMTP client. The former one finishes its transactions, and its idle
// connections expire.
func (s *sender) replaceClient(o config.Outbound, smarthost smtpclient.Relay) error {
	next := s.clientConfig
	next.Smarthost = smarthost
	next.AllowPrivate = o.AllowPrivate
	next.ReplyTimeout = time.Duration(o.ReplyTimeout)
	client, err := smtpclient.New(next)
	if err != nil {
		return err
	}
	s.clientConfig = next
	s.client.Store(client)
	return nil
}

func addQueueSettings(c queue.Config, o config.Outbound) queue.Config {
	for _, d := range o.Retry {
		c.Retry = append(c.Retry, time.Duration(d))
	}
	c.ReplyTimeout = time.Duration(o.ReplyTimeout)
	c.DelayNotice = time.Duration(o.DelayNotice)
	c.Lifetime = time.Duration(o.Lifetime)
	c.Limits = commit.SendLimits{
		Recipients:    uint32(o.RecipientsPerDay),
		NewRecipients: uint32(o.NewRecipientsPerDay),
		Entries:       uint32(o.QueueMessages),
		Bytes:         uint64(o.QueueSize),
	}
	return c
}

// downAfter is the silence after which a node's routes fall to the other nodes.
const downAfter = 15 * time.Second

// listOthersUp returns the other members that this node hears, and that can commit their attempts.
// After its own start, it gives them time to be heard.
func (n *Node) listOthersUp() []cluster.NodeID {
	return slices.DeleteFunc(slices.Clone(n.node.Others(cluster.Directory)), func(id cluster.NodeID) bool {
		silence := min(time.Since(n.sender.started), time.Since(n.port.Peer(id).LastContact))
		return max(silence, n.node.Verdict().Stalled[id]) > downAfter
	})
}

func (n *Node) startSender() {
	s := &n.sender
	s.started = time.Now()
	s.running.Go(func() {
		s.runner.Run(s.ctx, replyTime)
		s.client.Load().Close()
	})
}

// stop ends sending. It must precede the end of the groups, which record the results.
func (s *sender) stop() {
	s.cancel()
	s.running.Wait()
}
