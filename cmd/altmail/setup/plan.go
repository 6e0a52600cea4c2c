package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/net/publicsuffix"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/mailstore/address"
)

const (
	defaultDataDir = "/var/lib/altmail"
	// noAuthority is the value of --acme-directory that turns ACME off.
	noAuthority = "none"
	// localResolver is where unbound listens by default.
	localResolver = "127.0.0.1:53"
)

// cleanName returns a DNS name in ASCII form.
func cleanName(name, example string) (string, error) {
	clean, err := address.CleanDomain(name)
	suffix, icann := publicsuffix.PublicSuffix(clean)
	isPublicSuffix := icann && suffix == clean
	if err != nil || !address.IsHostName(clean) || isPublicSuffix {
		return "", fmt.Errorf("%.80q is not a full DNS name; type one such as %s", name, example)
	}
	return clean, nil
}

func cleanDomain(name string) (string, error) { return cleanName(name, "example.net") }

func (s *Setup) cleanHostname(name string) (string, error) {
	domain := cmp.Or(s.Domain, "example.net")
	clean, err := cleanName(name, "node1."+domain)
	if err != nil {
		return "", err
	}
	shared := []string{domain, "mta-sts." + domain, "autoconfig." + domain, cmp.Or(s.MailHost, "mail."+domain)}
	if s.Domain != "" && slices.Contains(shared, clean) {
		return "", fmt.Errorf("%s cannot be one node's name, because all nodes share it; type one such as node1.%s",
			clean, domain)
	}
	return clean, nil
}

// cleanFlags checks the flags that were given, and brings them into one form.
func (s *Setup) cleanFlags() (err error) {
	flags := []struct {
		name  string
		value *string
		clean func(string) (string, error)
	}{
		{"domain", &s.Domain, cleanDomain},
		{"contact", &s.Contact, config.ParseContact},
		{"mail-host", &s.MailHost, func(name string) (string, error) { return cleanName(name, "mail.example.net") }},
		{"hostname", &s.Hostname, s.cleanHostname},
	}
	for _, f := range flags {
		if *f.value == "" {
			continue
		}
		*f.value, err = f.clean(*f.value)
		if err != nil {
			return exit.Errorf(exit.Usage, "--%s: %w", f.name, err)
		}
	}
	if u := s.ACMEDirectory; u != nil && *u == "" {
		*u = noAuthority
	}
	addrs, err := (&config.Config{Addresses: s.Address}).PublicAddrs()
	if err != nil {
		return exit.Errorf(exit.Usage, "--address%s; type one such as 192.0.2.1",
			strings.TrimPrefix(err.Error(), "addresses"))
	}
	s.Address = formatAddrs(addrs)
	return nil
}

func formatAddrs(addrs []netip.Addr) (out []string) {
	for _, a := range addrs {
		if !slices.Contains(out, a.String()) {
			out = append(out, a.String())
		}
	}
	return out
}

// askFor fills in a missing flag: from the operator, or without a terminal from preset.
func (s *Setup) askFor(value *string, flag, question, preset string, clean func(string) (string, error)) error {
	if *value != "" {
		return nil
	}
	if s.Ask == nil {
		answer, err := clean(preset)
		if err != nil {
			return s.explainMissingFlag(flag)
		}
		*value = answer
		return nil
	}
	for {
		answer, err := s.Ask(question, preset)
		if err != nil {
			return err
		}
		answer, err = clean(answer)
		if err == nil {
			*value = answer
			return nil
		}
		fmt.Fprintln(s.Progress, err)
	}
}

func (s *Setup) explainMissingFlag(flag string) error {
	if s.Join {
		return exit.Errorf(exit.Usage, "--%s is missing, as in: altmail setup --join --hostname node2.%s",
			flag, cmp.Or(s.Domain, "example.net"))
	}
	return exit.Errorf(exit.Usage, "--%s is missing, as in: altmail setup --domain example.net --hostname "+
		"node1.example.net --contact you@example.org", flag)
}

func (s *Setup) askForDomain() error {
	return s.askFor(&s.Domain, "domain", "Your mail domain, such as example.net", "", cleanDomain)
}

// planProvider completes the provider's settings, and returns the configuration with them.
func (s *Setup) planProvider() (*config.Config, error) {
	if err := s.askForDomain(); err != nil {
		return nil, err
	}
	const question = "An address at another provider, to be told of problems"
	if err := s.askFor(&s.Contact, "contact", question, "", config.ParseContact); err != nil {
		return nil, err
	}
	if _, err := s.cleanHostname(s.cfg.Host()); err != nil {
		return nil, exit.Errorf(exit.Config, "hostname in %s: %w", s.Path, err)
	}
	planned, refused := s.cfg.Merge(s.listProviderSettings())
	if len(refused) > 0 {
		reasons := slices.Collect(maps.Values(refused))
		return nil, exit.With(exit.Usage, errors.Join(reasons...))
	}
	return planned, nil
}

func (s *Setup) listProviderSettings() map[string]string {
	values := map[string]string{"provider.domain": s.Domain, "provider.contact": s.Contact}
	if s.MailHost != "" {
		values["provider.mail_host"] = s.MailHost
	}
	// A cluster that was made by hand may have certificate files, or no port for challenges.
	canUseACME := s.cfg.TLS.CertFile == "" && len(s.cfg.Web.Listen)+len(s.cfg.Web.Plain) > 0
	if u := s.ACMEDirectory; u == nil && canUseACME {
		values["acme.directory"] = config.LetsEncrypt
	} else if u != nil && *u != noAuthority {
		values["acme.directory"] = *u
	}
	return values
}

// planNode sets s.cfg to the node's file, or to a new one that it does not write yet.
func (s *Setup) planNode(ctx context.Context) (isNew bool, err error) {
	if err := s.cleanFlags(); err != nil {
		return false, err
	}
	if s.Packaged && os.Geteuid() != 0 {
		return false, exit.Errorf(exit.NotAllowed, "run altmail setup as root; altmail demo needs no root")
	}
	if err := s.checkMount(filepath.Dir(s.Path)); err != nil {
		return false, err
	}
	s.cfg, err = config.Load(s.Path)
	if errors.Is(err, os.ErrNotExist) {
		return true, s.planNewFile(ctx)
	}
	if err != nil {
		return false, exit.With(exit.Config, err)
	}
	if err := s.compareFile(); err != nil {
		return false, err
	}
	if s.hasKeyring() { // the node itself may have the ports
		return false, nil
	}
	return false, s.checkPorts(false)
}

// planNewFile sets s.cfg to the configuration of a new node. It asks for what the flags leave open.
func (s *Setup) planNewFile(ctx context.Context) error {
	if !s.Join && !s.FileOnly {
		if err := s.askForDomain(); err != nil {
			return err
		}
		if err := s.cleanFlags(); err != nil { // the host name must fit the domain
			return err
		}
	}

	c := config.Default()
	s.cfg = c
	c.Inbound.TrustedByDefault = true
	c.DataDir = cmp.Or(s.DataDir, defaultDataDir)
	c.Key.File = filepath.Join(filepath.Dir(s.Path), "unlock.key")
	if s.Packaged && runsSystemd() && hiddenDirs.MatchString(c.DataDir) {
		return exit.Errorf(exit.Usage, "--data-dir: systemd hides %s from the service; type one such as /srv/altmail",
			c.DataDir)
	}
	if s.InImage && c.DataDir != defaultDataDir {
		return exit.Errorf(exit.Usage, "--data-dir: in a container, mount the directory at %s instead", defaultDataDir)
	}
	if err := s.checkMount(c.DataDir); err != nil {
		return err
	}
	c.ManageSieve.Listen = []string{":4190"}
	c.Web = config.Web{Listen: []string{":443"}, Plain: []string{":80"}}

	resolver, err := s.chooseResolver(ctx)
	if err != nil {
		return err
	}
	local := findLocalAddrs()
	guess := s.guessHostname(ctx, resolver, local)
	if err := s.askFor(&s.Hostname, "hostname", "The full name of this host", guess, s.cleanHostname); err != nil {
		return err
	}
	first, _, _ := strings.Cut(s.Hostname, ".")
	c.Name = cmp.Or(s.Name, first)
	c.Hostname = s.Hostname
	if err := s.planAddresses(ctx, resolver, local); err != nil {
		return err
	}
	c.Cluster.Site = s.Site

	if err := c.Check(); err != nil {
		return exit.With(exit.Usage, err)
	}
	if err := c.CheckDataFormat(); err != nil {
		return exit.With(exit.Config, err)
	}
	if s.hasKeyring() {
		return exit.Errorf(exit.Config,
			"%s holds a node, but %s is missing; put the file back, or choose another --data-dir", c.DataDir, s.Path)
	}
	return s.checkPorts(true)
}

// planAddresses chooses the node's public addresses, those it sends from, and that of its cluster port.
func (s *Setup) planAddresses(ctx context.Context, resolver *dns.Resolver, local []netip.Addr) error {
	c := s.cfg
	c.Addresses = s.Address
	if len(c.Addresses) == 0 {
		c.Addresses = formatAddrs(choosePublicAddrs(ctx, resolver, s.Hostname, local))
	}
	if len(c.Addresses) == 0 {
		return exit.Errorf(exit.Usage, "this host has no network address; add --address with its public IP address")
	}
	s.chooseSources()
	usual := net.JoinHostPort(c.Addresses[0], "7190")
	c.Cluster.Advertise = cmp.Or(s.Advertise, usual)
	_, port, err := net.SplitHostPort(c.Cluster.Advertise)
	if err != nil {
		return exit.Errorf(exit.Usage, "--advertise: type a host and a port, such as %s", usual)
	}
	c.Cluster.Listen = ":" + port
	return nil
}

// flagValue is the value that a flag gives to a setting, beside the value that it has.
type flagValue struct{ key, given, current string }

func (f flagValue) conflicts() bool { return f.given != "" && f.given != f.current }

// compareFile returns an error if a flag contradicts the node's file, which setup never changes.
func (s *Setup) compareFile() error {
	c := s.cfg
	flags := []flagValue{
		{"hostname", s.Hostname, c.Hostname},
		{"name", s.Name, c.Name},
		{"data_dir", s.DataDir, c.DataDir},
		{"cluster.advertise", s.Advertise, c.Cluster.AdvertiseAddr()},
		{"cluster.site", s.Site, c.Cluster.Site},
		{"addresses", strings.Join(s.Address, ","), strings.Join(c.Addresses, ",")},
	}
	for _, f := range flags {
		if f.conflicts() {
			return exit.Errorf(exit.Usage,
				"%s has %s = %q; to change that, edit the file and run systemctl try-restart altmail",
				s.Path, f.key, f.current)
		}
	}
	return nil
}

func (s *Setup) hasKeyring() bool {
	_, err := os.Stat(s.cfg.KeyringPath())
	return err == nil
}

// chooseResolver prefers a validating resolver on loopback, even if the system does not use it.
func (s *Setup) chooseResolver(ctx context.Context) (*dns.Resolver, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	r, err := dns.New(localResolver)
	if err != nil {
		return nil, err
	}
	if validates, _ := r.Validates(ctx); validates { // checkResolver reports the failure
		s.cfg.Outbound.Resolver = localResolver
		return r, nil
	}
	return dns.New("")
}

// findLocalAddrs returns the source address of each family's default route, or without such
// routes the first address of each family.
func findLocalAddrs() (local []netip.Addr) {
	for _, outside := range []string{"203.0.113.1:25", "[2001:db8::1]:25"} {
		if c, err := net.Dial("udp", outside); err == nil { // this sends no packet
			local = append(local, c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap())
			c.Close()
		}
	}
	local = slices.DeleteFunc(local, func(a netip.Addr) bool { return !a.IsGlobalUnicast() })
	if len(local) > 0 {
		return local
	}
	for _, a := range listInterfaceAddrs() {
		if a.IsGlobalUnicast() && !slices.ContainsFunc(local, func(b netip.Addr) bool { return a.Is4() == b.Is4() }) {
			local = append(local, a)
		}
	}
	slices.SortFunc(local, netip.Addr.Compare)
	return local
}

func listInterfaceAddrs() (all []netip.Addr) {
	addrs, _ := net.InterfaceAddrs() // without them, the operator is asked for --address
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all = append(all, p.Addr())
		}
	}
	return all
}

// sharedSpace is the network of carrier-grade NAT (RFC 6598).
var sharedSpace = netip.MustParsePrefix("100.64.0.0/10")

func isPrivate(a netip.Addr) bool {
	return !a.IsGlobalUnicast() || a.IsPrivate() || sharedSpace.Contains(a)
}

// choosePublicAddrs returns the addresses to publish. Behind NAT, the host's name may have the
// public one. A private address is kept only if there is no other, and checkAddress warns of it.
func choosePublicAddrs(ctx context.Context, resolver *dns.Resolver, hostname string, local []netip.Addr) []netip.Addr {
	public := slices.DeleteFunc(slices.Clone(local), isPrivate)
	if slices.ContainsFunc(local, func(a netip.Addr) bool { return a.Is4() && isPrivate(a) }) {
		ctx, cancel := context.WithTimeout(ctx, checkTimeout)
		defer cancel()
		named, _, _ := resolver.Family(ctx, hostname, false) // it may not be published yet
		public = append(slices.DeleteFunc(named, isPrivate), public...)
	}
	if len(public) == 0 {
		return local
	}
	return public
}

// chooseSources makes the node send from the addresses of --address that the host has, because
// SPF will list those.
func (s *Setup) chooseSources() {
	o := &s.cfg.Outbound
	for _, a := range listInterfaceAddrs() {
		if !slices.Contains(s.Address, a.String()) {
			continue
		}
		if a.Is4() {
			o.SourceIPv4 = cmp.Or(o.SourceIPv4, a.String())
		} else {
			o.SourceIPv6 = cmp.Or(o.SourceIPv6, a.String())
		}
	}
}

// guessHostname returns the host's name in the provider's domain, or else in its own.
func (s *Setup) guessHostname(ctx context.Context, resolver *dns.Resolver, local []netip.Addr) string {
	if s.Hostname != "" {
		return s.Hostname
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	system := strings.ToLower(s.cfg.Host())
	short, _, _ := strings.Cut(system, ".")
	names := []string{system}
	for _, a := range append(slices.Clone(s.Address), formatAddrs(local)...) {
		found, _, _ := resolver.PTR(ctx, a) // checkAddress reports a missing one
		names = append(names, found...)
	}

	namesThisHost := func(name string) bool { return strings.HasPrefix(name, short+".") }
	fits := namesThisHost
	if s.Domain != "" {
		fits = func(name string) bool { return strings.HasSuffix(name, "."+s.Domain) }
	}
	if i := slices.IndexFunc(names, fits); i >= 0 {
		return names[i]
	}
	// The PTR record knows better than a mistyped domain.
	fromPTR := names[1:]
	if i := slices.IndexFunc(fromPTR, namesThisHost); i >= 0 {
		return fromPTR[i]
	}
	if s.Domain == "" || short == "localhost" {
		return ""
	}
	return short + "." + s.Domain
}

// checkPorts returns an error if another program has one of the node's ports. In a new file, it
// moves the web listener behind a web server that has its ports.
func (s *Setup) checkPorts(isNew bool) error {
	if isNew {
		web := &s.cfg.Web
		web.Listen[0] = s.chooseWebAddress(web.Listen[0], "127.0.0.1:8443")
		web.Plain[0] = s.chooseWebAddress(web.Plain[0], "127.0.0.1:8080")
	}
	for _, l := range s.cfg.Listeners() {
		if s.FileOnly || strings.HasPrefix(l.Addr, "unix:") {
			continue
		}
		err := tryListen(l.Addr)
		if s.InImage && errors.Is(err, syscall.EACCES) {
			return exit.Errorf(exit.Config, "%s: %w; start the container with --cap-add net_bind_service", l.Key, err)
		}
		if err != nil {
			advice := "change that in " + s.Path
			if isNew {
				advice = "run altmail setup --file-only, change that in " + s.Path + " and run this command again"
			}
			return exit.Errorf(exit.Config, "%s: %w. Stop the program that has the port (ss -lntp names it), or %s",
				l.Key, err, advice)
		}
	}
	return nil
}

// chooseWebAddress returns addr, or behind if another program listens at addr.
func (s *Setup) chooseWebAddress(addr, behind string) string {
	if !errors.Is(tryListen(addr), syscall.EADDRINUSE) {
		return addr
	}
	s.addWarning("another web server has port %s, so altmail listens at %s; "+
		"make it pass requests on, as docs/certificates.md shows", addr[1:], behind)
	return behind
}

func tryListen(addr string) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	return l.Close()
}
