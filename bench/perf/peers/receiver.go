package peers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cluster/host/ports"
)

// Receiver is a Postfix or an Exim that receives mail from altmail, as an MX host and as
// a smarthost. It stores all mail in one maildir. It needs root.
type Receiver struct {
	Config
	Dir               string
	Domain            string // accepted without a login, except for the user "unknown"
	Host, MX          string // its name, and its address as an MX host
	CertFile, KeyFile string

	// The Start methods set these. Both addresses require TLS and a login.
	StartTLS, ImplicitTLS string
	User, Password        string

	proc *process.Process
	stop func(context.Context, *process.Process) error
}

// StartPostfix starts the receiver as Postfix with Cyrus SASL.
func (r *Receiver) StartPostfix(ctx context.Context) error {
	bin, err := r.findProgram(postfixBin)
	if err != nil {
		return err
	}
	who, err := r.prepare("postfix")
	if err != nil {
		return err
	}
	const login = " inet n - n - - smtpd -o smtpd_sasl_auth_enable=yes -o smtpd_tls_security_level=encrypt -o smtpd_relay_restrictions=permit_sasl_authenticated,reject"
	err = r.write(map[string]string{
		"conf/main.cf": fmt.Sprintf(`compatibility_level = 3.6
queue_directory = %[1]s/queue
data_directory = %[1]s/data
maillog_file = %[1]s/data/log
maillog_file_prefixes = /
myhostname = %[2]s
inet_interfaces = 127.0.0.1
inet_protocols = ipv4
mynetworks =
mydestination =
alias_maps =
smtpd_peername_lookup = no
smtpd_tls_security_level = may
smtpd_tls_chain_files = %[1]s/key.pem, %[1]s/cert.pem
smtpd_sasl_local_domain = %[3]s
smtpd_sasl_authenticated_header = yes
cyrus_sasl_config_path = %[1]s/conf/sasl
smtpd_recipient_restrictions = check_recipient_access inline:{ {unknown@ = 550 5.1.1 no such user} }
default_transport = virtual
virtual_mailbox_domains = %[3]s
virtual_mailbox_base = %[1]s/data
virtual_mailbox_maps = static:mail/
virtual_minimum_uid = 1
virtual_uid_maps = static:%[4]d
virtual_gid_maps = static:%[5]d
`, r.Dir, r.Host, r.Domain, who.uid, who.gid),
		"conf/master.cf": r.MX + " inet n - n - - smtpd\n" + r.StartTLS + login + "\n" + r.ImplicitTLS + login + " -o smtpd_tls_wrappermode=yes\n" +
			"tlsmgr unix - - n 1000? 1 tlsmgr\nvirtual unix - n n - - virtual\n" + postfixServices,
		"conf/sasl/smtpd.conf": "pwcheck_method: auxprop\nauxprop_plugin: sasldb\nmech_list: PLAIN LOGIN\nsasldb_path: " + r.Dir + "/sasldb\n",
		"queue/pid/.keep":      "",
	})
	if err != nil {
		return err
	}
	add := exec.CommandContext(ctx, "/usr/sbin/saslpasswd2", "-c", "-p", "-f", r.Dir+"/sasldb", r.User)
	add.Stdin = strings.NewReader(r.Password)
	if out, err := add.CombinedOutput(); err != nil {
		return fmt.Errorf("saslpasswd2: %w: %s", err, out)
	}
	if err := who.chownFile(r.Dir + "/sasldb"); err != nil {
		return err
	}
	r.stop = stopPostfix
	return r.start(ctx, bin, "-c", r.Dir+"/conf", "start-fg")
}

// StartExim starts the receiver as Exim. It offers only LOGIN, whereas Postfix also
// offers PLAIN.
func (r *Receiver) StartExim(ctx context.Context) error {
	bin, err := r.findProgram("/usr/sbin/exim4")
	if err != nil {
		return err
	}
	if _, err := r.prepare("Debian-exim"); err != nil {
		return err
	}
	dotted := strings.NewReplacer(":", ".").Replace
	port := func(addr string) string { return addr[strings.LastIndex(addr, ":")+1:] }
	// Without deliver_drop_privilege Exim runs itself again from /usr/sbin to deliver.
	// Its DKIM check would query the machine's resolver.
	err = r.write(map[string]string{"exim.conf": fmt.Sprintf(`primary_hostname = %[2]s
spool_directory = %[1]s/data
log_file_path = %[1]s/data/%%slog
local_interfaces = %[4]s : %[5]s : %[6]s
tls_on_connect_ports = %[7]s
tls_certificate = %[1]s/cert.pem
tls_privatekey = %[1]s/key.pem
keep_environment =
deliver_drop_privilege
smtputf8_advertise_hosts = *
acl_smtp_rcpt = rcpt
begin acl
rcpt:
  warn control = dkim_disable_verify
  deny local_parts = unknown
       message = 5.1.1 no such user
  accept authenticated = *
         encrypted = *
  accept domains = %[3]s
begin routers
all:
  driver = accept
  transport = maildir
begin transports
maildir:
  driver = appendfile
  directory = %[1]s/data/mail
  maildir_format
  envelope_to_add
  return_path_add
  user = Debian-exim
begin authenticators
LOGIN:
  driver = plaintext
  server_prompts = Username:: : Password::
  server_advertise_condition = ${if def:tls_in_cipher}
  server_condition = ${if and{{eq{$auth1}{%[8]s}}{eq{$auth2}{%[9]s}}}}
  server_set_id = $auth1
`, r.Dir, r.Host, r.Domain, dotted(r.MX), dotted(r.StartTLS), dotted(r.ImplicitTLS), port(r.ImplicitTLS), r.User, r.Password)})
	if err != nil {
		return err
	}
	r.stop = func(ctx context.Context, p *process.Process) error { return p.Stop(ctx) }
	return r.start(ctx, bin, "-C", r.Dir+"/exim.conf", "-bdf")
}

// prepare chooses addresses and the login, and creates the files that both servers need.
func (r *Receiver) prepare(user string) (identity, error) {
	who, err := runAs(user)
	if err != nil {
		return who, err
	}
	addrs, err := ports.Free(2)
	if err != nil {
		return who, err
	}
	r.StartTLS, r.ImplicitTLS, r.User, r.Password = addrs[0], addrs[1], "relay@"+r.Domain, password()
	if err := makeDir(r.Dir + "/data"); err != nil {
		return who, err
	}
	return who, errors.Join(who.chownFile(r.Dir+"/data"), copyFile(r.Dir+"/cert.pem", r.CertFile), copyFile(r.Dir+"/key.pem", r.KeyFile))
}

func (r *Receiver) write(files map[string]string) error {
	for name, text := range files {
		path := filepath.Join(r.Dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			return err
		}
	}
	return nil
}

func (r *Receiver) start(ctx context.Context, bin string, args ...string) (err error) {
	r.proc, err = process.Start(ctx, r.Dir+"/pid", r.Dir+"/start.log", exec.Command(bin, args...))
	if err != nil {
		return err
	}
	if err := waitFor(ctx, r.proc.Ended, func() error { return probeDelivery(ctx, r.MX, load.SMTP) }); err != nil {
		return errors.Join(fmt.Errorf("%w\n%s", err, r.Log()), r.Stop(context.WithoutCancel(ctx)))
	}
	return nil
}

// Stop ends all processes of a started receiver.
func (r *Receiver) Stop(ctx context.Context) error { return r.stop(ctx, r.proc) }

// Log returns the end of the server's log.
func (r *Receiver) Log() string {
	for _, name := range []string{"data/log", "data/mainlog"} {
		if _, err := os.Stat(filepath.Join(r.Dir, name)); err == nil {
			return process.LastLines(filepath.Join(r.Dir, name), 40)
		}
	}
	return process.LastLines(r.Dir+"/start.log", 40)
}

// Messages returns the stored messages with CRLF line ends.
func (r *Receiver) Messages() ([]string, error) {
	files, err := filepath.Glob(r.Dir + "/data/mail/new/*")
	if err != nil {
		return nil, err
	}
	var all []string
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			return nil, err
		}
		all = append(all, strings.ReplaceAll(string(b), "\n", "\r\n"))
	}
	return all, nil
}
