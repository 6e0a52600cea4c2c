package config

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Junk configures the judgement of mail on port 25.
type Junk struct {
	Rspamd             string   `toml:"rspamd" comment:"host:port or unix:path of rspamd's normal worker, usually 127.0.0.1:11333. Default: none."`
	RspamdController   string   `toml:"rspamd_controller" comment:"host:port or unix:path of rspamd's controller, usually 127.0.0.1:11334. If set, the mail that users sort trains it."`
	RspamdPasswordFile string   `toml:"rspamd_password_file" scope:"node" comment:"File whose first line is the controller's password. Default: none."`
	Milters            []string `toml:"milters" comment:"host:port or unix:path of each milter."`
	Outgoing           bool     `toml:"outgoing" comment:"rspamd and the milters also judge the mail that accounts submit. Spam is refused or held."`
	Timeout            Duration `toml:"timeout" comment:"How long rspamd, milters and blocklists together may delay one message."`
	OnFailure          string   `toml:"on_failure" comment:"What to do with a message for which rspamd or a milter gives no verdict: accept or defer."`

	Blocklists []string `toml:"blocklists" secret:"true" comment:"Zones of DNS blocklists of client addresses. Most lists refuse to answer public resolvers."`
	OnListed   string   `toml:"on_listed" comment:"What to do with a message from a client on a blocklist: junk or refuse."`
	Greylist   Duration `toml:"greylist" comment:"How long a suspicious sender is deferred at first; 5m is usual. 0 means off."`

	Builtin bool `toml:"builtin" comment:"Mail is junk if DMARC asks for it, or if a stranger's mail fails SPF, has no valid signature and comes from a host without a name."`
	Bounces bool `toml:"bounces" comment:"A bounce is junk unless it concerns a message that the account sent."`

	TrustedForwarders []string `toml:"trusted_forwarders" comment:"Forwarders and mailing lists whose mail is not junk for failing DMARC or SPF: addresses, networks, or domains for which SPF or DKIM passes."`
}

func defaultJunk() Junk {
	return Junk{
		Milters:           []string{},
		Blocklists:        []string{},
		TrustedForwarders: []string{},
		Timeout:           Duration(10 * time.Second),
		OnFailure:         "accept",
		OnListed:          "junk",
		Outgoing:          true,
		Builtin:           true,
		Bounces:           true,
	}
}

// Peers returns the settings' names and addresses of all filter programs.
func (j Junk) Peers() (all [][2]string) {
	for _, p := range [][2]string{{"junk.rspamd", j.Rspamd}, {"junk.rspamd_controller", j.RspamdController}} {
		if p[1] != "" {
			all = append(all, p)
		}
	}
	for _, m := range j.Milters {
		all = append(all, [2]string{"junk.milters", m})
	}
	return all
}

// Password reads the password of rspamd's controller. It returns "" if there is none.
func (j Junk) Password() (string, error) {
	if j.RspamdPasswordFile == "" {
		return "", nil
	}
	b, err := os.ReadFile(j.RspamdPasswordFile)
	if err != nil {
		return "", fmt.Errorf("junk.rspamd_password_file: %w", err)
	}
	line, _, _ := strings.Cut(string(b), "\n")
	line = strings.TrimSpace(line)
	if line == "" {
		return "", fmt.Errorf("junk.rspamd_password_file: the first line of %s is empty", j.RspamdPasswordFile)
	}
	return line, nil
}

var zoneName = regexp.MustCompile(`^([A-Za-z0-9_-]{1,63}\.)+[A-Za-z0-9-]{1,63}$`)

// Forwarders returns the networks and the lower-case domains of TrustedForwarders.
func (j Junk) Forwarders() (networks []netip.Prefix, domains []string, err error) {
	var rest []string
	for _, f := range j.TrustedForwarders {
		lastLabel := f[strings.LastIndexByte(f, '.')+1:]
		isNumeric := strings.Trim(lastLabel, "0123456789") == "" // as in an IPv4 address
		if zoneName.MatchString(f) && !isNumeric {
			domains = append(domains, strings.ToLower(f))
		} else {
			rest = append(rest, f)
		}
	}
	networks, err = parsePrefixes(rest, "to trust all clients, set builtin = false")
	if err != nil {
		return nil, nil, fmt.Errorf("junk.trusted_forwarders: must list addresses, "+
			"networks or domains in ASCII form: %w", err)
	}
	return networks, domains, nil
}

func hasDuplicates(list []string) bool {
	return len(slices.Compact(slices.Sorted(slices.Values(list)))) < len(list)
}

func (j Junk) check() error {
	if _, _, err := j.Forwarders(); err != nil {
		return err
	}
	for _, p := range j.Peers() {
		key, address := p[0], p[1]
		if path, ok := strings.CutPrefix(address, "unix:"); ok {
			if !filepath.IsAbs(path) {
				return fmt.Errorf("%s: %q must name an absolute path", key, address)
			}
		} else if err := checkHostPort(key, address); err != nil {
			return fmt.Errorf("%w or unix:path", err)
		}
	}
	for i, zone := range j.Blocklists {
		// An IPv6 address takes 64 bytes of the name. The zone may contain an access key.
		if !zoneName.MatchString(zone) || len(zone) > 253-64 {
			return fmt.Errorf("junk.blocklists: element %d is not a DNS zone", i+1)
		}
	}
	switch {
	case len(j.Milters) > 8 || hasDuplicates(j.Milters):
		return errors.New("junk.milters: must list at most 8 different milters")
	case len(j.Blocklists) > 16 || hasDuplicates(j.Blocklists):
		return errors.New("junk.blocklists: must list at most 16 different zones")
	case j.RspamdPasswordFile != "" && !filepath.IsAbs(j.RspamdPasswordFile):
		return errors.New("junk.rspamd_password_file: must be an absolute path")
	case !j.Timeout.isBetween(100*time.Millisecond, 5*time.Minute):
		return errors.New("junk.timeout: must be between 100ms and 5m")
	case j.OnFailure != "accept" && j.OnFailure != "defer":
		return fmt.Errorf("junk.on_failure: %q is not one of accept, defer", j.OnFailure)
	case j.OnListed != "junk" && j.OnListed != "refuse":
		return fmt.Errorf("junk.on_listed: %q is not one of junk, refuse", j.OnListed)
	case !j.Greylist.isBetween(0, time.Hour):
		return errors.New("junk.greylist: must be between 0 and 1h")
	}
	return nil
}
