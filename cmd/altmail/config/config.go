// Package config defines the settings. A node reads its own from one TOML file, in which
// unknown keys are refused. Most belong to the whole cluster: see [Setting] and [Config.Merge].
package config

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/mailstore/address"
)

// Config is the configuration of a node. It contains no secrets, only the paths of
// files that hold them.
type Config struct {
	// Name is what people call the node, in status tables and logs.
	Name string `toml:"name" scope:"node" comment:"Name of this node in status tables and logs. Must be unique in the cluster."`
	// DataDir holds everything the node stores.
	DataDir string `toml:"data_dir" scope:"node" comment:"Directory for all data of this node. Required."`
	// Hostname appears in SMTP and IMAP greetings and in Received.
	Hostname string `toml:"hostname" scope:"node" comment:"Name in SMTP and IMAP greetings and in Received. Default: the system's host name."`
	// Addresses are published in DNS for Hostname.
	Addresses []string `toml:"addresses" scope:"node" comment:"This node's public IP addresses, for its DNS records. Default: those that DNS has for hostname."`
	// IntendedOverrides exempts keys from the comparison between nodes.
	IntendedOverrides []string `toml:"intended_overrides" scope:"node" comment:"Settings of the cluster that this file overrides on purpose, such as outbound.smarthost. cluster status warns of the others."`
	// StaleReads lets SELECT open read-only without a majority.
	StaleReads bool `toml:"stale_reads" comment:"Without a majority, open mailboxes read-only with an ALERT instead of closing the mail ports. Sync clients may delete local mail they no longer see."`

	Provider Provider `toml:"provider" comment:"The provider's names, links and contact."`
	ACME     ACME     `toml:"acme" comment:"Automatic certificates, for nodes without tls.cert_file."`

	Key         Key     `toml:"key" scope:"node" comment:"The unlock key, which decrypts this node's data."`
	Cluster     Cluster `toml:"cluster" comment:"The port for traffic between nodes (TLS 1.3, mutual certificates)."`
	TLS         TLS     `toml:"tls" scope:"node" comment:"Certificate for mail clients; renewed files are loaded within a minute. Without these files, the node uses automatic certificates, or else a self-signed one."`
	SMTP        Listen  `toml:"smtp" scope:"node" comment:"Mail from other servers (MX)."`
	Submission  Listen  `toml:"submission" scope:"node" comment:"Mail from clients, STARTTLS."`
	Submissions Listen  `toml:"submissions" scope:"node" comment:"Mail from clients, implicit TLS."`
	LMTP        Listen  `toml:"lmtp" scope:"node" comment:"Mail from a local MTA: host:port or unix:/path. Every user who can enter the socket's directory can deliver."`
	IMAP        Listen  `toml:"imap" scope:"node" comment:"IMAP, STARTTLS."`
	IMAPS       Listen  `toml:"imaps" scope:"node" comment:"IMAP, implicit TLS."`
	POP3        Listen  `toml:"pop3" scope:"node" comment:"POP3, STLS, usually on :110. Off unless set."`
	POP3S       Listen  `toml:"pop3s" scope:"node" comment:"POP3, implicit TLS, usually on :995. Off unless set."`
	ManageSieve Listen  `toml:"managesieve" scope:"node" comment:"Editing of Sieve scripts by mail clients, STARTTLS. Off if this section is missing."`
	Web         Web     `toml:"web" scope:"node" comment:"ACME challenges, the MTA-STS policy, settings for mail clients and the user's page. Off if this section is missing."`
	Admin       Admin   `toml:"admin" scope:"node" comment:"The operator's socket, health checks and metrics."`
	Proxy       Proxy   `toml:"proxy" scope:"node" comment:"Load balancers in front of the mail ports that pass on the client's address (PROXY protocol, version 1 or 2)."`
	Limits      Limits  `toml:"limits" comment:"Limits for clients and messages."`
	Login       Login   `toml:"login" comment:"Logins of mail clients."`
	Store       Store   `toml:"store" comment:"Storage."`

	Inbound Inbound `toml:"inbound" comment:"Checks on port 25, and limits for each client (an IPv4 address or an IPv6 /48), counted per node."`
	Log     Log     `toml:"log" comment:"The trace, and the mail log on standard error with one line per message and per login."`
	Audit   Audit   `toml:"audit" comment:"The audit log."`

	Accounts Accounts `toml:"accounts" comment:"Aliases, non-payment and closing. See docs/accounts.md and docs/plans.md."`

	Junk Junk `toml:"junk" comment:"Judgement of mail on port 25. Junk goes to the Junk mailbox or is refused; nothing is dropped. See docs/filtering.md."`

	Outbound Outbound `toml:"outbound" comment:"Mail to other servers. To send one domain to a relay, use altmail route set."`

	KeepAlive KeepAlive `toml:"keep_alive" comment:"Traffic on idle client connections. Each packet wakes a phone; lower the interval only if a firewall or balancer drops idle connections."`

	path    string            // of the file
	origins map[string]string // by key; missing for defaults
}

// Log configures the mail log.
type Log struct {
	Addresses string   `toml:"addresses" comment:"How mail addresses and user names are logged: pseudonymous, plain or off. The log is not encrypted."`
	Trace     Duration `toml:"trace" comment:"How long altmail trace knows what happened to a message. The trace is encrypted, and has addresses but no subjects. 0 turns it off, which is the default if log.addresses is off."`
}

// TraceFor returns how long the trace keeps events. An operator who keeps addresses out of the
// log gets no trace without asking for one.
func (c *Config) TraceFor() time.Duration {
	if c.Log.Addresses == "off" && c.origins["log.trace"] == "" {
		return 0
	}
	return time.Duration(c.Log.Trace)
}

// KeepAlive sets how often idle client connections are probed.
type KeepAlive struct {
	Interval Duration `toml:"interval" comment:"Interval of the 'Still here' line during IMAP IDLE. TCP keep-alive probes begin after 1.25 times as much silence."`
}

// ProbeDelay returns the silence before a TCP keep-alive probe. It exceeds Interval, so that a
// connection in IDLE gets no probes.
func (k KeepAlive) ProbeDelay() time.Duration { return time.Duration(k.Interval) * 5 / 4 }

// Key says where the unlock key comes from.
type Key struct {
	Source     string `toml:"source" comment:"Where the key comes from: file, passphrase, credential (a systemd credential), or peers (the other nodes keep it; see altmail key source peers)."`
	File       string `toml:"file" comment:"For file: the key file. Keep it on another device than data_dir. cluster init and join create it if it is missing."`
	Credential string `toml:"credential" comment:"For credential: its name in $CREDENTIALS_DIRECTORY."`
}

// Cluster is the port between nodes.
type Cluster struct {
	Listen    string `toml:"listen" scope:"node" comment:"host:port to listen on."`
	Advertise string `toml:"advertise" scope:"node" comment:"host:port at which the other nodes reach this one. Default: the same as listen."`
	Site      string `toml:"site" scope:"node" comment:"Name of the place whose nodes may fail together, such as a city. If nodes name their sites, the voters are chosen so that any one site may fail."`
	MinNodes  int    `toml:"min_nodes" comment:"cluster status warns and exits 3 with fewer nodes than this. It takes three to survive a failure."`
}

// TLS is the certificate shown to mail clients.
type TLS struct {
	CertFile string `toml:"cert_file" comment:"PEM file with the certificate and its chain."`
	KeyFile  string `toml:"key_file" comment:"PEM file with the private key."`
}

// Listen is a list of addresses of one service; none turns it off.
type Listen struct {
	Listen []string `toml:"listen" comment:"Addresses to listen on, each as host:port. An empty list turns the service off."`
}

// Admin is how operators reach the node.
type Admin struct {
	Socket string `toml:"socket" comment:"Unix socket of the admin API. Default: admin.sock in data_dir."`
	HTTP   string `toml:"http" comment:"Read-only port for monitoring without root, such as 127.0.0.1:7191: /status, /metrics, /livez, /readyz and pprof. It must be on loopback, and is off unless set."`
}

// Proxy lists the trusted proxies.
type Proxy struct {
	From []string `toml:"from" comment:"Addresses or networks of the load balancers, such as 192.0.2.7 or 2001:db8::/64. They must send a PROXY header on every port except lmtp. Headers from other addresses are not accepted."`
}

// Prefixes returns the networks of the proxies.
func (p Proxy) Prefixes() ([]netip.Prefix, error) {
	return parsePrefixes(p.From, "with it any client could choose its address")
}

// parsePrefixes parses addresses and networks. It refuses a /0 with the given reason.
func parsePrefixes(list []string, whyNotAll string) ([]netip.Prefix, error) {
	var out []netip.Prefix
	for _, f := range list {
		if a, err := netip.ParseAddr(f); err == nil && a.Zone() == "" {
			a = a.Unmap()
			out = append(out, netip.PrefixFrom(a, a.BitLen()))
			continue
		}
		n, err := netip.ParsePrefix(f)
		switch {
		case err != nil:
			return nil, fmt.Errorf("%q is not an address or a network (192.0.2.7, 2001:db8::/64)", f)
		case n.Bits() == 0:
			return nil, fmt.Errorf("%q: %s", f, whyNotAll)
		case n.Addr().Is4In6():
			return nil, fmt.Errorf("%q: write it as a network of IPv4", f)
		}
		out = append(out, n.Masked())
	}
	return out, nil
}

// Limits bound what clients can use.
type Limits struct {
	MessageSize        Size `toml:"message_size" comment:"Largest message accepted."`
	ConnectionsPerIP   int  `toml:"connections_per_ip" comment:"Connections without a login from one address (a /64 of IPv6), on all mail and web ports together. A node takes five times as many, but at least 4000, and a /24 or /48 gets a quarter of that. A node with less than 2GiB of memory takes fewer. This host and login.trusted_servers have no limit of their own."`
	SessionsPerAccount int  `toml:"sessions_per_account" comment:"Connections of one account to a node: for IMAP, POP3 and ManageSieve together, and for each submission port."`
	MessagesPerCommand int  `toml:"messages_per_command" comment:"Most messages in one IMAP command, announced as MESSAGELIMIT (RFC 9738). altmail account set --mask sets it per account. 0 means no limit."`
	MemoryInFlight     Size `toml:"memory_in_flight" scope:"node" comment:"Memory for the messages that are being received at one time. On a node with less than 2GiB of memory, the default shrinks in proportion."`
	DefaultQuota       Size `toml:"default_quota" comment:"Quota of accounts that are added without --quota. Existing accounts keep theirs. 0 means no limit."`
	// SharingDomains is imap.Config.SharingDomains.
	SharingDomains []string `toml:"sharing_domains" comment:"Domains (in ASCII form) whose users see the mailboxes they share with each other at once. Elsewhere the recipient must subscribe first, or you run altmail account share."`
	// AllowPlaintext lets clients log in without TLS: for tests on loopback.
	AllowPlaintext bool `toml:"allow_plaintext_login" internal:"true" comment:"Let clients log in without TLS. For tests on loopback only."`
}

// Store sizes the stores.
type Store struct {
	Cache            Size     `toml:"cache" scope:"node" comment:"Memory for the state database: recent writes take about 32MiB of it, and cached blocks the rest. On a node with less than 2GiB of memory, the default shrinks in proportion."`
	LogEntries       int      `toml:"log_entries" internal:"true" comment:"Log entries kept for nodes that are down. A node that missed more receives a full copy of the state."`
	EraseWithin      Duration `toml:"erase_within" comment:"Deleted mail is erased from each node's disk within this much running time."`
	DeferredCommands []string `toml:"deferred_commands" comment:"Kinds of change that get a temporary error, because one of them has stopped the cluster. altmail cluster skip adds them. Unset this when all nodes run a corrected version."`
}

// Size is a number of bytes, written 500MB, 64MiB, 500k or plain.
type Size int64

// sizeUnits are the units of a Size.
var sizeUnits = []struct {
	name  string
	bytes Size
}{
	{"TiB", 1 << 40}, {"TB", 1e12},
	{"GiB", 1 << 30}, {"GB", 1e9},
	{"MiB", 1 << 20}, {"MB", 1e6},
	{"KiB", 1 << 10}, {"kB", 1e3},
	{"B", 1},
}

// maxSize is the largest Size that can be written.
const maxSize = 1 << 62

// findSizeUnit returns the bytes in a unit. The unit's case does not matter, and its B is optional.
func findSizeUnit(name string) (bytes Size, ok bool) {
	for _, u := range sizeUnits {
		if strings.EqualFold(name, u.name) || strings.EqualFold(name+"B", u.name) {
			return u.bytes, true
		}
	}
	return 0, false
}

// UnmarshalText reads a size: a whole number and an optional unit.
func (s *Size) UnmarshalText(b []byte) error {
	t := strings.TrimSpace(string(b))
	suffix := strings.TrimLeft(t, "+0123456789")
	unit, isUnit := findSizeUnit(strings.TrimSpace(suffix))
	n, err := strconv.ParseInt(strings.TrimSuffix(t, suffix), 10, 64)
	if err != nil || !isUnit || Size(n) > maxSize/unit {
		return fmt.Errorf("%q is not a size: write a whole number and a unit, such as 500MB or 2GiB", t)
	}
	*s = Size(n) * unit
	return nil
}

// MarshalText writes a size in the largest unit that divides it.
func (s Size) MarshalText() ([]byte, error) {
	switch {
	case s != 0 && s%(1<<30) == 0:
		return fmt.Appendf(nil, "%dGiB", s>>30), nil
	case s != 0 && s%(1<<20) == 0:
		return fmt.Appendf(nil, "%dMiB", s>>20), nil
	case s != 0 && s%(1<<10) == 0:
		return fmt.Appendf(nil, "%dKiB", s>>10), nil
	}
	return fmt.Appendf(nil, "%d", s), nil
}

// Default returns the default configuration.
func Default() *Config {
	return &Config{
		Provider:    Provider{MTASTS: "enforce", UserPage: true, BackupWithin: Duration(48 * time.Hour)},
		Key:         Key{Source: "file", File: "/etc/altmail/unlock.key"},
		Cluster:     Cluster{Listen: ":7190", MinNodes: 3},
		SMTP:        Listen{[]string{":25"}},
		Submission:  Listen{[]string{":587"}},
		Submissions: Listen{[]string{":465"}},
		LMTP:        Listen{},
		IMAP:        Listen{[]string{":143"}},
		IMAPS:       Listen{[]string{":993"}},
		Web:         Web{Listen: []string{}, Plain: []string{}},
		Proxy:       Proxy{From: []string{}},
		Inbound:     defaultInbound(),
		Accounts:    defaultAccounts(),
		Audit:       Audit{Keep: 400 * day},
		Junk:        defaultJunk(),
		Outbound:    defaultOutbound(),
		Log:         Log{Addresses: "pseudonymous", Trace: Duration(7 * 24 * time.Hour)},
		Limits: Limits{
			SharingDomains:     []string{},
			MessageSize:        50 << 20,
			ConnectionsPerIP:   800,
			SessionsPerAccount: 128,
			MemoryInFlight:     defaultMemoryInFlight,
			DefaultQuota:       10 << 30,
		},
		KeepAlive: KeepAlive{Interval: Duration(12 * time.Minute)},
		Store:     Store{Cache: defaultCache, LogEntries: 200_000, EraseWithin: Duration(7 * 24 * time.Hour)},
	}
}

// Load reads and checks a file. Unknown keys are errors that name the line.
func Load(path string) (*Config, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	c := Default()
	c.Inbound.Trusted = nil
	dec := toml.NewDecoder(bytes.NewReader(b)).DisallowUnknownFields()
	if err := dec.Decode(c); err != nil {
		var strict *toml.StrictMissingError
		if errors.As(err, &strict) {
			return nil, fmt.Errorf("%s: unknown key:\n%s", path, strict.String())
		}
		var de *toml.DecodeError
		if errors.As(err, &de) {
			row, col := de.Position()
			return nil, fmt.Errorf("%s:%d:%d: %s", path, row, col, explainDecodeError(string(b), de))
		}
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if in := &c.Inbound; in.Trusted == nil {
		in.Trusted = defaultInbound().Trusted
		in.TrustedByDefault = true
	}
	c.path = path
	if err := c.recordFileKeys(b); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if err := c.Check(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if err := c.Outbound.checkLogin(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if err := c.CheckDataFormat(); err != nil {
		return nil, err
	}
	return c, nil
}

// maxMessage is the body store's limit (64 MiB, body.MaxBody) minus the sealing
// overhead of an incompressible message.
const maxMessage = 60 << 20

// Check returns an error for the first invalid setting.
func (c *Config) Check() error {
	checks := []func() error{
		c.checkNode,
		c.Key.check,
		c.checkListeners,
		c.Cluster.check,
		c.TLS.check,
		c.Proxy.check,
		c.Admin.check,
		c.Limits.check,
		c.Login.check,
		c.checkOverrides,
		c.Limits.checkSharingDomains,
		c.checkAddresses,
		c.Provider.check,
		c.Provider.checkBrand,
		c.ACME.check,
		c.Accounts.check,
		c.Inbound.check,
		c.Junk.check,
		c.Outbound.check,
		c.Log.check,
		c.Audit.check,
		c.KeepAlive.check,
		c.Store.check,
	}
	for _, check := range checks {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

func (c *Config) checkNode() error {
	if c.Name == "" || len(c.Name) > 63 || strings.ContainsAny(c.Name, " \t\r\n/") {
		return errors.New("name: a node needs a short name without spaces")
	}
	if strings.ContainsFunc(c.Hostname, func(r rune) bool { return r <= ' ' || r >= 0x7f }) {
		return errors.New("hostname: must be a DNS name without spaces")
	}
	if !filepath.IsAbs(c.DataDir) {
		return errors.New("data_dir: must be an absolute path")
	}
	return nil
}

func (k Key) check() error {
	switch k.Source {
	case "file":
		if !filepath.IsAbs(k.File) {
			return errors.New("key.file: must be an absolute path")
		}
	case "passphrase", "peers":
	case "credential":
		if k.Credential == "" {
			return errors.New("key.credential: needs a name")
		}
	default:
		return fmt.Errorf("key.source: %q is not one of file, passphrase, credential, peers", k.Source)
	}
	return nil
}

func (c *Config) checkListeners() error {
	for _, l := range c.Listeners() {
		p, isSocket := strings.CutPrefix(l.Addr, "unix:")
		allowsSocket := l.Key == "lmtp.listen" || l.Key == "web.plain"
		if isSocket && allowsSocket {
			if !filepath.IsAbs(p) {
				return fmt.Errorf("%s: %q: the socket's path must be absolute", l.Key, l.Addr)
			}
		} else if err := checkHostPort(l.Key, l.Addr); err != nil {
			return err
		}
	}
	return nil
}

func (c Cluster) check() error {
	adv := c.AdvertiseAddr()
	if err := checkHostPort("cluster.advertise", adv); err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(adv)
	if host == "" || net.ParseIP(host).IsUnspecified() {
		return errors.New("cluster.advertise: other nodes can't reach an unspecified address; name this host")
	}
	if err := member.CheckSite(c.Site); err != nil {
		return fmt.Errorf("cluster.site: %w", err)
	}
	if c.MinNodes < 1 {
		return errors.New("cluster.min_nodes: must be at least 1")
	}
	return nil
}

func (t TLS) check() error {
	if (t.CertFile == "") != (t.KeyFile == "") {
		return errors.New("tls: cert_file and key_file go together")
	}
	return nil
}

func (p Proxy) check() error {
	if _, err := p.Prefixes(); err != nil {
		return fmt.Errorf("proxy.from: %w", err)
	}
	return nil
}

func (a Admin) check() error {
	if a.HTTP == "" {
		return nil
	}
	host, _, err := net.SplitHostPort(a.HTTP)
	if err != nil {
		return fmt.Errorf("admin.http: %w", err)
	}
	if host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return errors.New("admin.http: loopback only; put a proxy in front of it for anything else")
	}
	return nil
}

func (l Limits) check() error {
	switch {
	case l.MessageSize < 64<<10 || l.MessageSize > maxMessage:
		return errors.New("limits.message_size: must be between 64KiB and 60MiB")
	case l.ConnectionsPerIP < 1 || l.SessionsPerAccount < 1:
		return errors.New("limits: connections_per_ip and sessions_per_account must be positive")
	case l.MessagesPerCommand != 0 && (l.MessagesPerCommand < 100 || l.MessagesPerCommand > math.MaxInt32):
		return errors.New("limits.messages_per_command: must be 0 or at least 100")
	case l.MemoryInFlight < l.MessageSize:
		return errors.New("limits.memory_in_flight: must be at least limits.message_size; " +
			"raise it in the file of each node")
	}
	return nil
}

func (c *Config) checkOverrides() error {
	for _, key := range c.IntendedOverrides {
		if _, err := FindSetting(key); err != nil {
			return fmt.Errorf("intended_overrides: %w", err)
		}
	}
	return nil
}

func (l Limits) checkSharingDomains() error {
	for _, domain := range l.SharingDomains {
		if domain == "" || !isASCIIName(domain) {
			return fmt.Errorf("limits.sharing_domains: %q is not a domain in ASCII form", domain)
		}
	}
	return nil
}

func (c *Config) checkAddresses() error {
	_, err := c.PublicAddrs()
	return err
}

func (l Log) check() error {
	if a := l.Addresses; a != "pseudonymous" && a != "plain" && a != "off" {
		return fmt.Errorf("log.addresses: %q is not valid; use pseudonymous, plain or off", a)
	}
	if time.Duration(l.Trace) > 90*24*time.Hour {
		return errors.New("log.trace: must be at most 90d")
	}
	return nil
}

func (k KeepAlive) check() error {
	if !k.Interval.isBetween(time.Second, 2*time.Hour) {
		return errors.New("keep_alive.interval: must be between 1s and 2h")
	}
	return nil
}

func (s Store) check() error {
	if s.Cache < 8<<20 {
		return errors.New("store.cache: must be at least 8MiB")
	}
	if s.LogEntries < 64 || s.LogEntries > 10_000_000 {
		return errors.New("store.log_entries: must be between 64 and 10000000")
	}
	if time.Duration(s.EraseWithin) < time.Minute {
		return errors.New("store.erase_within: must be at least 1m")
	}
	return nil
}

// AdvertiseAddr returns the address other nodes reach this one by.
func (c Cluster) AdvertiseAddr() string {
	if c.Advertise != "" {
		return c.Advertise
	}
	return c.Listen
}

// Host returns the name for greetings.
func (c *Config) Host() string {
	if c.Hostname != "" {
		return c.Hostname
	}
	if h, err := os.Hostname(); err == nil && h != "" {
		return h
	}
	return "localhost"
}

// Sample returns a commented file that Load accepts.
func Sample(name, advertise string) ([]byte, error) {
	c := Default()
	c.Name = name
	c.DataDir = "/var/lib/altmail"
	// ManageSieve is off unless the file names a port.
	c.ManageSieve.Listen = []string{":4190"}
	c.Cluster.Advertise = advertise
	if err := c.Check(); err != nil {
		return nil, err
	}
	// A host's short name is no use in EHLO or DNS.
	if host, _, _ := net.SplitHostPort(advertise); address.IsHostName(host) {
		c.Hostname = host
	}
	return c.Encode(), nil
}

func checkHostPort(key, a string) error {
	_, port, err := net.SplitHostPort(a)
	if err != nil {
		return fmt.Errorf("%s: %q is not host:port", key, a)
	}
	_, err = strconv.ParseUint(port, 10, 16)
	if err != nil {
		return fmt.Errorf("%s: %q is not host:port", key, a)
	}
	return nil
}
