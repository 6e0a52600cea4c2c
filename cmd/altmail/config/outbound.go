package config

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Outbound configures mail to other servers.
type Outbound struct {
	Smarthost             string `toml:"smarthost" comment:"host:port of a relay that takes all outgoing mail. Default: deliver to the MX hosts of each domain."`
	SmarthostTLS          string `toml:"smarthost_tls" comment:"Encryption towards the relay: starttls, implicit or none. The first two require a valid certificate."`
	SmarthostUser         string `toml:"smarthost_user" comment:"User name at the relay. Default: no login. A login requires TLS."`
	SmarthostPasswordFile string `toml:"smarthost_password_file" scope:"node" comment:"File whose first line is the password at the relay."`

	Resolver     string `toml:"resolver" scope:"node" comment:"ip:port of the DNS resolver. Default: /etc/resolv.conf. DANE needs a validating resolver on loopback."`
	CAFile       string `toml:"ca_file" scope:"node" comment:"PEM file with the authorities trusted for other servers' certificates. Default: the system's."`
	SourceIPv4   string `toml:"source_ipv4" scope:"node" comment:"Local IPv4 address of outgoing connections. Default: the system chooses."`
	SourceIPv6   string `toml:"source_ipv6" scope:"node" comment:"Local IPv6 address of outgoing connections. The node avoids IPv6 unless the address has a PTR record that resolves back."`
	HelloIPv4    string `toml:"hello_ipv4" scope:"node" comment:"Name in EHLO over IPv4; it should match the address's PTR record. Default: hostname."`
	HelloIPv6    string `toml:"hello_ipv6" scope:"node" comment:"Name in EHLO over IPv6; it should match the address's PTR record. Default: hostname."`
	AllowPrivate bool   `toml:"allow_private" comment:"Permit MX hosts on loopback and private addresses. Any domain's owner could then make this node connect to your network."`
	LoopbackOnly bool   `toml:"loopback_only" internal:"true" scope:"node" comment:"For demos: connect only to loopback and to relays, and use no DNS unless resolver is set."`
	Port         int    `toml:"port" internal:"true" scope:"node" comment:"Port of MX hosts. Change it only for tests."`
	PolicyPort   int    `toml:"policy_port" internal:"true" scope:"node" comment:"Port of MTA-STS policy hosts. Change it only for tests."`

	ReplyTimeout Duration   `toml:"reply_timeout" internal:"true" comment:"How long to wait for the reply to a complete message. The other timeouts are fractions of it. A short one causes duplicates."`
	Retry        []Duration `toml:"retry" comment:"Waits between delivery attempts. The last one repeats, with some random variation."`
	DelayNotice  Duration   `toml:"delay_notice" comment:"The sender gets one notice when a message has waited this long. 0 means no notice."`
	Lifetime     Duration   `toml:"lifetime" comment:"A message is returned when it has waited this long."`

	RecipientsPerDay    int  `toml:"recipients_per_day" comment:"Outside recipients of one account in a day. Mail above the limit is accepted and held. 0 means no limit."`
	NewRecipientsPerDay int  `toml:"new_recipients_per_day" comment:"Outside recipients of one account in a day that are new to it. Mail above the limit is accepted and held. 0 means no limit."`
	QueueMessages       int  `toml:"queue_messages" comment:"Most messages that one account may have in the queue."`
	QueueSize           Size `toml:"queue_size" comment:"Most bytes that one account may have in the queue."`
	TLSReports          bool `toml:"tls_reports" comment:"Send daily TLS reports (RFC 8460) to domains that ask for them."`
}

func defaultOutbound() Outbound {
	const minute, hour = Duration(time.Minute), Duration(time.Hour)
	return Outbound{
		SmarthostTLS:        "starttls",
		Port:                25,
		PolicyPort:          443,
		ReplyTimeout:        10 * minute,
		Retry:               []Duration{6 * minute, 14 * minute, 30 * minute, 70 * minute, 2 * hour},
		DelayNotice:         4 * hour,
		Lifetime:            120 * hour,
		RecipientsPerDay:    1000,
		NewRecipientsPerDay: 200,
		QueueMessages:       10000,
		QueueSize:           1 << 30,
		TLSReports:          true,
	}
}

var errNoPassword = errors.New("outbound.smarthost_user needs outbound.smarthost_password_file in the file of each " +
	"node; add it and restart the node")

// checkLogin is the part of the check that holds only for a file. If the cluster's user has no
// password on a node, that node must fail to log in, not send without a login.
func (o Outbound) checkLogin() error {
	if o.SmarthostUser != "" && o.SmarthostPasswordFile == "" {
		return errNoPassword
	}
	return nil
}

// ReadSmarthostPassword returns the password at the smarthost, or "" if there is no login.
func (o Outbound) ReadSmarthostPassword() (string, error) {
	if o.SmarthostUser == "" {
		return "", nil
	}
	if o.SmarthostPasswordFile == "" {
		return "", errNoPassword
	}
	b, err := os.ReadFile(o.SmarthostPasswordFile)
	if err != nil {
		return "", fmt.Errorf("outbound.smarthost_password_file: %w", err)
	}
	line, _, _ := strings.Cut(string(b), "\n")
	line = strings.TrimSuffix(line, "\r")
	if line == "" {
		return "", fmt.Errorf("outbound.smarthost_password_file: the first line of %s is empty", o.SmarthostPasswordFile)
	}
	return line, nil
}

// Roots reads ca_file. It returns nil for the system's authorities.
func (o Outbound) Roots() (*x509.CertPool, error) {
	if o.CAFile == "" {
		return nil, nil
	}
	b, err := os.ReadFile(o.CAFile)
	if err != nil {
		return nil, fmt.Errorf("outbound.ca_file: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(b) {
		return nil, fmt.Errorf("outbound.ca_file: %s contains no PEM certificate", o.CAFile)
	}
	return pool, nil
}

// Sources returns the source addresses. An unset one is the zero address.
func (o Outbound) Sources() (v4, v6 netip.Addr, err error) {
	if o.SourceIPv4 != "" {
		v4, err = netip.ParseAddr(o.SourceIPv4)
		if err != nil || !v4.Is4() {
			return netip.Addr{}, netip.Addr{}, fmt.Errorf("outbound.source_ipv4: %q is not an IPv4 address", o.SourceIPv4)
		}
	}
	if o.SourceIPv6 != "" {
		v6, err = netip.ParseAddr(o.SourceIPv6)
		if err != nil || v6.Unmap().Is4() {
			return netip.Addr{}, netip.Addr{}, fmt.Errorf("outbound.source_ipv6: %q is not an IPv6 address", o.SourceIPv6)
		}
	}
	return v4, v6, nil
}

// isASCIIName reports whether s could be a DNS name in ASCII form. It accepts the empty string.
func isASCIIName(s string) bool {
	isForbidden := func(r rune) bool { return r <= ' ' || r >= 0x7f || r == '@' || r == '*' }
	return len(s) <= 253 && !strings.ContainsFunc(s, isForbidden)
}

func (o Outbound) checkSmarthost() error {
	host := o.Smarthost
	switch {
	case host == "":
		return nil
	case checkHostPort("", host) != nil || strings.HasSuffix(host, ":0"):
		return fmt.Errorf("outbound.smarthost: %q is not host:port, such as smtp.example.net:587", host)
	case strings.HasPrefix(host, ":") || strings.ContainsFunc(host, func(c rune) bool { return c <= ' ' }):
		return fmt.Errorf("outbound.smarthost: %q names no host", host)
	case o.SmarthostUser != "" && o.SmarthostTLS == "none":
		return errors.New("outbound.smarthost_tls: a login requires TLS")
	}
	return nil
}

func (o Outbound) check() error {
	if err := o.checkSmarthost(); err != nil {
		return err
	}
	if _, _, err := o.Sources(); err != nil {
		return err
	}
	if err := o.checkResolver(); err != nil {
		return err
	}
	for _, wait := range o.Retry {
		if !wait.isBetween(10*time.Millisecond, 24*time.Hour) {
			return errors.New("outbound.retry: each wait must be between 10ms and 1d")
		}
	}
	switch {
	case o.Smarthost == "" && o.SmarthostUser != "":
		return errors.New("outbound.smarthost: must be set as long as outbound.smarthost_user is")
	case !slices.Contains([]string{"", "starttls", "implicit", "none"}, o.SmarthostTLS):
		return fmt.Errorf("outbound.smarthost_tls: %q is not one of starttls, implicit, none", o.SmarthostTLS)
	case o.SmarthostUser != "" && o.SmarthostPasswordFile != "" && !filepath.IsAbs(o.SmarthostPasswordFile):
		return errors.New("outbound.smarthost_password_file: must be an absolute path")
	case o.CAFile != "" && !filepath.IsAbs(o.CAFile):
		return errors.New("outbound.ca_file: must be an absolute path")
	case !isASCIIName(o.HelloIPv4) || !isASCIIName(o.HelloIPv6):
		return errors.New("outbound: hello_ipv4 and hello_ipv6 must be DNS names in ASCII form")
	case min(o.Port, o.PolicyPort) < 1 || max(o.Port, o.PolicyPort) > 65535:
		return errors.New("outbound: port and policy_port must be between 1 and 65535")
	case !o.ReplyTimeout.isBetween(time.Second, time.Hour):
		return errors.New("outbound.reply_timeout: must be between 1s and 1h")
	case len(o.Retry) == 0 || len(o.Retry) > 32:
		return errors.New("outbound.retry: must list between 1 and 32 waits")
	case !o.Lifetime.isBetween(time.Second, 30*24*time.Hour):
		return errors.New("outbound.lifetime: must be between 1s and 30d")
	case min(o.RecipientsPerDay, o.NewRecipientsPerDay) < 0 || max(o.RecipientsPerDay, o.NewRecipientsPerDay) > 1e9:
		return errors.New("outbound: recipients_per_day and new_recipients_per_day must be between 0 and 1000000000")
	case o.QueueMessages < 1 || o.QueueMessages > 1e9:
		return errors.New("outbound.queue_messages: must be between 1 and 1000000000")
	case o.QueueSize < 1:
		return errors.New("outbound.queue_size: must be positive")
	}
	return nil
}

func (o Outbound) checkResolver() error {
	if o.Resolver == "" {
		return nil
	}
	addr, err := netip.ParseAddrPort(o.Resolver)
	if err != nil {
		return fmt.Errorf("outbound.resolver: %q is not ip:port", o.Resolver)
	}
	if o.LoopbackOnly && !addr.Addr().IsLoopback() {
		return errors.New("outbound.resolver: must be on loopback with loopback_only")
	}
	return nil
}
