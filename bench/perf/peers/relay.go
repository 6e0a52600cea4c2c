package peers

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/frontend/mailauth/sign"
)

// relaySettings are the lines of main.cf for a busy submission server. Like altmail, it demands
// a login, checks the sender and reuses its connections. It never slows down its clients.
const relaySettings = `relayhost = %[1]s
smtpd_sasl_auth_enable = yes
smtpd_sasl_type = dovecot
smtpd_sasl_path = %[2]s/dovecot/run/auth-postfix
smtpd_sender_login_maps = texthash:%[2]s/senders
smtpd_sender_restrictions = reject_sender_login_mismatch
smtpd_relay_restrictions = permit_sasl_authenticated, reject
smtpd_milters = %[3]s
local_header_rewrite_clients =
smtp_connection_cache_destinations = static:all
smtp_host_lookup = native
initial_destination_concurrency = 15
default_destination_concurrency_limit = 60
default_process_limit = 1100
in_flow_delay = 0
max_use = 100000`

// OpenDKIM signs the fields that altmail signs. TestRelayPeers compares them.
const (
	oversigned = "From,To,Cc,Subject,Date,Reply-To,Message-ID,In-Reply-To,References,MIME-Version,Content-Type," +
		"Content-Transfer-Encoding,Content-Disposition,Content-ID,Content-Description,Content-Language,TLS-Required"
	signedIfPresent = "List-Unsubscribe,List-Unsubscribe-Post,List-Id,List-Help,List-Subscribe,List-Post,List-Owner," +
		"List-Archive,Resent-From,Resent-Sender,Resent-Date,Resent-To,Resent-Cc,Resent-Message-ID"
)

// startRelay starts Postfix as a submission server for the accounts of Dovecot's target.
func (p *postfix) startRelay(ctx context.Context, dir string, t *load.Target) error {
	var senders strings.Builder
	for _, a := range t.Accounts {
		fmt.Fprintf(&senders, "%s %[1]s\n", a.Address)
	}
	if err := os.WriteFile(filepath.Join(dir, "senders"), []byte(senders.String()), 0o644); err != nil {
		return err
	}
	milters, err := p.startSigners(ctx, dir, t)
	if err != nil {
		return err
	}
	addr, err := p.startMTA(ctx, dir, fmt.Sprintf(relaySettings, "["+strings.Replace(p.cfg.Smarthost, ":", "]:", 1), dir, strings.Join(milters, " ")))
	if err != nil {
		return err
	}
	return p.completeTarget(ctx, t, addr)
}

// startSigners starts one OpenDKIM for each key, because version 2.11.0 beta 2 signs with one
// algorithm per process. It adds the keys to t and returns the milters' addresses. altmail
// neither imports nor exports private keys, so the keys come from the function that makes its own.
func (p *postfix) startSigners(ctx context.Context, dir string, t *load.Target) (addrs []string, _ error) {
	if p.keys == 0 {
		return nil, nil
	}
	bin, err := p.cfg.findProgram("/usr/sbin/opendkim")
	if err != nil {
		return nil, err
	}
	pair, err := sign.NewPair(time.Now())
	if err != nil {
		return nil, err
	}
	t.DKIM = map[string]string{}
	for i, record := range pair.Records(domain)[:p.keys] {
		key := []sign.Key{pair.RSA, pair.Ed25519}[i]
		algorithm := []string{"rsa-sha256", "ed25519-sha256"}[i]
		base := filepath.Join(dir, algorithm)
		addr := "unix:" + base + ".sock"
		conf := fmt.Sprintf("Background no\nUMask 000\nMode s\nSocket %s\nDomain %s\nSelector %s\nKeyFile %s.key\nRequireSafeKeys no\n"+
			"SignatureAlgorithm %s\nCanonicalization relaxed/relaxed\nSignHeaders %s,%s\nOversignHeaders %[6]s\n",
			addr, domain, key.Selector, base, algorithm, oversigned, signedIfPresent)
		if err := errors.Join(
			os.WriteFile(base+".key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key.Private}), 0o600),
			os.WriteFile(base+".conf", []byte(conf), 0o644),
		); err != nil {
			return nil, err
		}
		if err := p.startMilter(ctx, base, addr, exec.Command(bin, "-x", base+".conf")); err != nil {
			return nil, err
		}
		t.DKIM[record.Name], addrs = record.Value, append(addrs, addr)
	}
	return addrs, nil
}

// readDKIMRecords returns the records of the two keys that sign for the accounts' domain.
func (a *altmail) readDKIMRecords(ctx context.Context) (map[string]string, error) {
	out, _, err := a.cluster.CLI(ctx, a.cluster.Nodes[0], "domain", "dns", domain, "--json")
	if err != nil {
		return nil, err
	}
	var zone struct{ Records []sign.Record }
	if err := json.Unmarshal([]byte(out), &zone); err != nil {
		return nil, err
	}
	keys := map[string]string{}
	for _, r := range zone.Records {
		if strings.Contains(r.Name, "._domainkey.") {
			keys[r.Name] = r.Value
		}
	}
	if len(keys) != 2 {
		return nil, fmt.Errorf("%s has %d DKIM keys, not 2", domain, len(keys))
	}
	return keys, nil
}

// startMilter starts a milter and waits until it listens at addr. The names of its files begin with base.
func (p *postfix) startMilter(ctx context.Context, base, addr string, cmd *exec.Cmd) error {
	proc, err := process.Start(ctx, base+".pid", base+".log", cmd)
	if err != nil {
		return err
	}
	p.milters = append(p.milters, proc)
	return waitFor(ctx, proc.Ended, func() error {
		c, err := prober.Dial(ctx, addr)
		if err != nil {
			return err
		}
		return c.Close()
	})
}
