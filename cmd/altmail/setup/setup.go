// Package setup turns a host into a node of a provider: it writes the node's file, creates or
// joins the cluster, starts the service and the spam filter, and checks the host.
//
// Nothing is changed until all input is known to be valid. Every step is skipped if its result
// exists, so an interrupted or repeated run is harmless.
package setup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
)

// Options are the flags of altmail setup.
type Options struct {
	Domain   string `help:"The provider's own mail domain, such as example.net." placeholder:"DOMAIN"`
	Hostname string `help:"Full name of this host, such as node1.example.net. Its PTR record should say the same." placeholder:"NAME"`
	Contact  string `help:"Address that is told of problems, best at another provider." xor:"contact" placeholder:"ADDRESS"`

	Join bool `help:"Join a running cluster, whose settings and certificates this node then gets. The token comes from standard input." xor:"contact,mail-host,acme,file-only"`

	Address       []string `help:"Public IP address of this host; repeat it for IPv6. Default: found on the host." placeholder:"IP"`
	Advertise     string   `help:"Where the other nodes reach this one. Default: the first address, port 7190." placeholder:"HOST:PORT"`
	Name          string   `help:"Name of the node. Default: the first label of the host name." placeholder:"NAME"`
	Site          string   `help:"The place whose nodes may fail together, such as oslo. Name it on all hosts if two of them share one." placeholder:"NAME"`
	MailHost      string   `help:"The name that all nodes share, for clients and MX records. Default: mail. and the domain." placeholder:"NAME" xor:"mail-host"`
	ACMEDirectory *string  `name:"acme-directory" help:"The certificate authority, whose terms you accept; none turns automatic certificates off. Default: Let's Encrypt." placeholder:"URL" xor:"acme"`
	DataDir       string   `help:"Directory for the node's data. Default: /var/lib/altmail." type:"path" placeholder:"DIR"`
	FileOnly      bool     `help:"Only write the node's file, to edit it first or to restore a backup." xor:"file-only" excludes:"contact,mail-host,acme-directory"`
	AcceptRisk    []string `help:"Accept a risk: bounce-mail (create a new cluster, although the domain's mail already goes to this host or to another cluster)." placeholder:"RISK" enum:"bounce-mail" excludes:"join,file-only"`
}

// ErrMember is returned by Setup.Enroll for a node that belongs to a cluster.
var ErrMember = errors.New("belongs to a node of a cluster already")

// Setup is one run. Set the exported fields, and call Run and then Close.
type Setup struct {
	Options
	// Path is the node's file. Packaged is set if it is the one that the systemd unit uses.
	Path     string
	Packaged bool
	// InImage is set if Path is the file that the container image uses. Packaged is not set then.
	InImage bool
	// Token admits the node with Join. It may be nil for a node that is a member.
	Token *pki.Token
	// Password is that of a new postmaster. If it is nil, Run makes one.
	Password []byte
	// Ask puts a question with a default answer. It is nil without a terminal.
	Ask func(question, preset string) (string, error)
	// Enroll creates the cluster, or joins that of Token, with the file at Path.
	Enroll func() error
	// Progress gets a line for each step and check.
	Progress io.Writer

	cfg    *config.Config
	admin  adminpbconnect.AdminClient
	result Result
	// stopNode stops a node that runs only for this setup. It is nil if there is none.
	stopNode func() error
}

// Result is what the operator must know afterwards. Fields are only added.
type Result struct {
	Node     string   `json:"node"`
	Domain   string   `json:"domain"`
	Warnings []string `json:"warnings"`
	// Postmaster and Password are set if this run made them.
	Postmaster string `json:"postmaster,omitempty"`
	Password   string `json:"password,omitempty"`
	// Join has the command for each host that the cluster still lacks.
	Join []string `json:"join"`
}

func (s *Setup) reportStep(format string, a ...any) {
	fmt.Fprintf(s.Progress, "ok       "+format+"\n", a...)
}

func (s *Setup) addWarning(format string, a ...any) {
	text := fmt.Sprintf(format, a...)
	s.result.Warnings = append(s.result.Warnings, text)
	fmt.Fprintln(s.Progress, "WARNING  "+text)
}

// Run sets the node up. Its errors carry an exit code. It may return a result with an error.
func (s *Setup) Run(ctx context.Context) (*Result, error) {
	s.result = Result{Warnings: []string{}, Join: []string{}}
	isNew, err := s.planNode(ctx)
	if err != nil {
		return nil, err
	}
	s.result.Node = s.cfg.Name
	// The host's checks need the cluster's settings. A new cluster's are known now.
	founding := !s.Join && !s.FileOnly && !s.hasKeyring()
	if founding {
		planned, err := s.planProvider()
		if err != nil {
			return nil, err
		}
		if err := s.checkDomainUnused(ctx, planned); err != nil {
			return nil, err
		}
		if err := s.checkHost(ctx, planned); err != nil {
			return nil, err
		}
	} else if s.Join && !s.hasKeyring() {
		if err := s.checkCluster(ctx); err != nil {
			return nil, err
		}
	}

	if err := s.createNode(isNew); err != nil {
		return &s.result, err
	}
	if err := s.allowDataDir(ctx); err != nil {
		return nil, fmt.Errorf("let the service write to %s: %w", s.cfg.DataDir, err)
	}
	if s.FileOnly {
		return &s.result, nil
	}

	if err := s.startService(ctx); err != nil {
		return nil, err
	}
	status, err := s.awaitNode(ctx)
	if err != nil {
		return nil, err
	}
	if s.Token != nil && !isClusterOfToken(status, s.Token) {
		return nil, exit.Errorf(exit.NotAllowed,
			"this host is a node of another cluster (%s), and the token was not used. If that cluster holds no mail, "+
				"stop the service, empty %s and run this command again", status.Cluster, s.cfg.DataDir)
	}
	return &s.result, s.configureCluster(ctx, founding, len(status.Nodes))
}

// isClusterOfToken reports whether the token names one of the cluster's nodes.
func isClusterOfToken(status *adminpb.ClusterStatusResponse, token *pki.Token) bool {
	for _, n := range status.Nodes {
		if slices.Contains(token.Addrs, n.Address) {
			return true
		}
	}
	return false
}

// configureCluster does the steps that need the running node: it sets up the provider, checks the
// host unless that was done before founding the cluster, sets up the spam filter, and creates tokens
// for the missing nodes.
func (s *Setup) configureCluster(ctx context.Context, founding bool, nodes int) error {
	current, err := s.fetchConfig(ctx)
	if err != nil {
		return err
	}
	if !s.Join && !founding && current.Provider.Domain == "" {
		if err := s.checkEmptyCluster(ctx); err != nil {
			return err
		}
	}
	if !s.Join {
		current, err = s.createProvider(ctx, current)
		if err != nil {
			return err
		}
	}
	if !founding {
		if err := s.checkHost(ctx, current); err != nil {
			return err
		}
	}
	s.prepareFilter(ctx, current.Junk, s.result.Postmaster != "")
	s.result.Domain = current.Provider.Domain
	if s.Join {
		if s.Domain != "" && s.Domain != s.result.Domain {
			s.addWarning("the cluster's domain is %q, not %s; check the hostname %s in %s",
				s.result.Domain, s.Domain, s.cfg.Host(), s.Path)
		}
		return nil
	}
	return s.createTokens(ctx, min(current.Cluster.MinNodes, maxTokens)-nodes)
}

// checkEmptyCluster is checkDomainUnused for a cluster that altmail cluster init has created. That
// cluster defers all mail until it gets its first account.
func (s *Setup) checkEmptyCluster(ctx context.Context) error {
	accounts, err := s.admin.ListAccounts(ctx, &adminpb.ListAccountsRequest{Limit: 1})
	if err != nil {
		return err
	}
	if len(accounts.Accounts) > 0 {
		return nil
	}
	planned, err := s.planProvider()
	if err != nil {
		return err
	}
	return s.checkDomainUnused(ctx, planned)
}

// checkCluster returns an error unless a node of the token accepts a connection.
func (s *Setup) checkCluster(ctx context.Context) (err error) {
	if s.Token == nil {
		return exit.Errorf(exit.Usage,
			"a new node needs a token on standard input; on a running node, altmail cluster invite prints one")
	}
	for _, addr := range s.Token.Addrs {
		var c net.Conn
		c, err = (&net.Dialer{Timeout: checkTimeout}).DialContext(ctx, "tcp", addr)
		if err == nil {
			return c.Close()
		}
	}
	return exit.Errorf(exit.Unavailable, "no node answers at %s (%w); "+
		"check that it runs and that the firewalls let the nodes reach that port, then run this command again",
		strings.Join(s.Token.Addrs, " or "), err)
}

const (
	// startWait is how long a started node may take to get the cluster's directory.
	startWait = 90 * time.Second
	// copyWait is how long it may take to get the mail before it goes on in the background.
	copyWait  = 15 * time.Second
	pollEvery = 100 * time.Millisecond
	maxTokens = 7
)

// awaitNode waits until the node can take commands, and for a short time until it is complete.
func (s *Setup) awaitNode(ctx context.Context) (*adminpb.ClusterStatusResponse, error) {
	start := time.Now()
	warned := false
	for {
		status, err := s.fetchReadyStatus(ctx, start)
		if err == nil {
			if !isNodeComplete(status) && !status.Healthy {
				s.reportStep("this node is still copying the mail; altmail cluster status shows the progress")
			}
			s.admin, err = adminclient.Dial(s.cfg.AdminSocket())
			return status, err
		}
		if !warned && time.Since(start) > copyWait {
			warned = true
			fmt.Fprintf(s.Progress, "waiting  for the other nodes, which must reach %s\n", s.cfg.Cluster.AdvertiseAddr())
		}
		if time.Since(start) > startWait {
			return nil, exit.Errorf(exit.Unavailable,
				"the node is not ready: %w. Check that the other nodes run and that the firewall lets them reach %s, "+
					"then run this command again. altmail cluster status has details",
				err, s.cfg.Cluster.AdvertiseAddr())
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(pollEvery):
		}
	}
}

// fetchReadyStatus returns the cluster's status, or an error if the wait that began at start must go on.
func (s *Setup) fetchReadyStatus(ctx context.Context, start time.Time) (*adminpb.ClusterStatusResponse, error) {
	status, err := adminclient.FetchStatus(ctx, s.cfg.AdminSocket())
	if err != nil {
		return nil, err
	}
	takesCommands := len(status.Groups) > 1 && status.Groups[0].Leader != ""
	hasJoined := isNodeComplete(status) && len(status.Nodes) > 1
	waitIsOver := status.Healthy || hasJoined || time.Since(start) > copyWait
	if !takesCommands || !waitIsOver {
		return nil, errors.New("it has not heard from a majority")
	}
	return status, nil
}

// isNodeComplete reports whether this node has all data, and votes in every group or is a standby.
func isNodeComplete(status *adminpb.ClusterStatusResponse) bool {
	return slices.ContainsFunc(status.Nodes, func(n *adminpb.NodeStatus) bool {
		return n.Id == status.Self && n.Complete && (n.Standby || int(n.VoterIn) == len(status.Groups))
	})
}

// fetchConfig returns the node's file, merged with the cluster's settings.
func (s *Setup) fetchConfig(ctx context.Context) (*config.Config, error) {
	r, err := s.admin.ListSettings(ctx, &adminpb.ListSettingsRequest{Current: true})
	if err != nil {
		return nil, err
	}
	values := map[string]string{}
	for _, v := range r.Settings {
		if v.Origin == config.FromCluster {
			values[v.Key] = v.Value
		}
	}
	merged, _ := s.cfg.Merge(values) // the node has applied them
	return merged, nil
}

// createProvider creates the domain, the postmaster and the provider's settings, unless the cluster
// has them. It returns the configuration in effect.
func (s *Setup) createProvider(ctx context.Context, current *config.Config) (*config.Config, error) {
	if current.Provider.Domain != "" {
		if err := s.compareProvider(current); err != nil {
			return nil, err
		}
	} else if _, err := s.planProvider(); err != nil {
		return nil, err
	}
	domains, err := s.admin.ListDomains(ctx, &adminpb.ListDomainsRequest{})
	if err != nil {
		return nil, err
	}
	if current.Provider.Domain == "" {
		current, err = s.setProvider(ctx, len(domains.Domains) > 0)
		if err != nil {
			return nil, err
		}
	}
	accounts, err := s.admin.ListAccounts(ctx, &adminpb.ListAccountsRequest{Limit: 1})
	if err != nil {
		return nil, err
	}
	if len(accounts.Accounts) == 0 {
		return current, s.createPostmaster(ctx, current)
	}
	return current, s.checkPassword(ctx, current) // the first account is the postmaster
}

// compareProvider returns an error if a flag contradicts the cluster's settings.
func (s *Setup) compareProvider(current *config.Config) error {
	directory := ""
	if s.ACMEDirectory != nil {
		directory = *s.ACMEDirectory
	}
	p := current.Provider
	flags := []flagValue{
		{"provider.domain", s.Domain, p.Domain},
		{"provider.contact", s.Contact, p.Contact},
		{"provider.mail_host", s.MailHost, p.Host()},
		{"acme.directory", directory, cmp.Or(current.ACME.Directory, noAuthority)},
	}
	for _, f := range flags {
		if !f.conflicts() {
			continue
		}
		if f.given == noAuthority {
			f.given = ""
		}
		return exit.Errorf(exit.Usage,
			"this cluster is set up with %s = %q; to change that, run: altmail config set %[1]s '%[3]s'",
			f.key, f.current, f.given)
	}
	return nil
}

// checkPassword returns an error if a password was given, but an earlier run has created the
// postmaster with another one. A call is a repetition only if every field is the same (H26).
func (s *Setup) checkPassword(ctx context.Context, cfg *config.Config) error {
	if s.Password == nil {
		return nil
	}
	// The node accepts a repeated request only if it has the same password.
	err := s.createPostmaster(ctx, cfg)
	s.result.Postmaster = ""
	if connect.CodeOf(err) == connect.CodeAlreadyExists {
		return exit.Errorf(exit.Usage, "the postmaster exists already; "+
			"omit --password-file, and to change the password, run: altmail account passwd postmaster@%s",
			cfg.Provider.Domain)
	}
	return err
}

// setProvider sets the provider's settings, and returns the configuration in effect. In a cluster
// that has domains, the provider's must be one of them.
func (s *Setup) setProvider(ctx context.Context, hasDomains bool) (*config.Config, error) {
	if hasDomains {
		if _, err := s.admin.AddDomain(ctx, &adminpb.DomainRequest{Domain: s.Domain}); err != nil {
			return nil, err
		}
	}
	r, err := s.admin.SetSettings(ctx, &adminpb.SetSettingsRequest{Values: s.listProviderSettings()})
	if err != nil {
		return nil, err
	}
	for _, obstacle := range r.Obstacles {
		s.addWarning("%s", obstacle)
	}
	if web := s.cfg.Web; len(web.Listen)+len(web.Plain) == 0 {
		s.addWarning("without a web listener there is no MTA-STS policy and no automatic certificate; "+
			"under [web] in each node's file, set listen = [':443'] and plain = [':80'], "+
			"restart, and run altmail config set acme.directory %s", config.LetsEncrypt)
	}
	s.reportStep("the cluster serves %s, and tells %s of problems", s.Domain, s.Contact)
	current, err := s.fetchConfig(ctx)
	if err != nil {
		return nil, err
	}
	if current.Provider.Domain == "" {
		return nil, exit.Errorf(exit.Config,
			"remove the table [provider] from %s, run systemctl reload altmail, and run this command again", s.Path)
	}
	return current, nil
}

func (s *Setup) createPostmaster(ctx context.Context, cfg *config.Config) error {
	address := "postmaster@" + cfg.Provider.Domain
	made := ""
	password := s.Password
	if password == nil {
		made = strings.ToLower(rand.Text()[:20])
		password = []byte(made)
	}
	_, err := s.admin.AddAccount(ctx, &adminpb.AddAccountRequest{Address: address, Password: password})
	if err != nil {
		return err
	}
	s.result.Postmaster = address
	s.result.Password = made
	return nil
}

func (s *Setup) createTokens(ctx context.Context, count int) error {
	flags := "--domain " + s.result.Domain
	if !s.Packaged && !s.InImage {
		flags += " --config " + strconv.Quote(s.Path)
	}
	for range count {
		r, err := s.admin.CreateToken(ctx, &adminpb.CreateTokenRequest{})
		if err != nil {
			return err
		}
		// echo is built into the shell, so the token is in no list of processes.
		s.result.Join = append(s.result.Join, fmt.Sprintf("echo %s | altmail setup --join %s", r.Token, flags))
	}
	return nil
}
