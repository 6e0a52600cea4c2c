package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/importsink"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/maildir"
	"altmail.se/altmail/frontend/migrate/mbox"
	"altmail.se/altmail/frontend/migrate/remote"
	"altmail.se/altmail/frontend/migrate/spool"
)

// riskClear allows sending a password and mail without encryption.
const riskClear = "cleartext"

type accountImportCmd struct {
	configFlag
	Address      string   `arg:"" help:"Any address of the existing account that receives the mail."`
	Maildir      string   `help:"Import a Maildir and its folders (Maildir++ or nested directories)." placeholder:"DIR" type:"path" xor:"source"`
	Mbox         string   `help:"Import an mbox file, or a directory of mbox files." placeholder:"PATH" type:"path" xor:"source"`
	MH           string   `name:"mh" help:"Import MH folders." placeholder:"DIR" type:"path" xor:"source"`
	Cyrus        string   `help:"Import one user's directory of a Cyrus spool." placeholder:"DIR" type:"path" xor:"source"`
	IMAP         string   `name:"imap" help:"Import from another IMAP server." placeholder:"HOST:PORT" xor:"source"`
	POP3         string   `name:"pop3" help:"Take the UIDLs, by which POP3 clients know their mail, from the old server; --check compares them." placeholder:"HOST:PORT" xor:"oauth2" needs:"imap,maildir,mbox,mh,cyrus"`
	Abandon      bool     `help:"Give up an unfinished import, so that POP3 logins work again. The messages of that run get new UIDLs." xor:"source,check" excludes:"sieve,follow,manifest"`
	Sieve        string   `help:"Import Sieve scripts from the directory that holds sieve/ and .dovecot.sieve. Default: the Maildir, or the directory above Maildir or mbox." placeholder:"DIR" type:"path"`
	Follow       bool     `help:"Also copy flag changes and removals since earlier runs. This overwrites flags changed here, but never removes mail that arrived here." excludes:"check"`
	Check        bool     `help:"Change nothing. Compare every message of the source with the account and print a report." xor:"check"`
	Include      []string `help:"Import only matching mailboxes and their subfolders; * and ? are wildcards. Can be repeated." placeholder:"PATTERN" sep:"none" needs:"imap,maildir,mbox,mh,cyrus"`
	Exclude      []string `help:"Leave out matching mailboxes and their subfolders. Can be repeated." placeholder:"PATTERN" sep:"none" needs:"imap,maildir,mbox,mh,cyrus"`
	Manifest     string   `help:"Write what was left out, and why, to this file as JSON lines. The file is replaced." placeholder:"FILE" type:"path"`
	JSON         bool     `name:"json" help:"Print the report as JSON."`
	Mailbox      string   `help:"Mailbox for a single mbox file. Default: the name of the file." needs:"mbox" placeholder:"NAME"`
	User         string   `help:"Login name at the old server. Default: the address." needs:"imap,pop3" placeholder:"NAME"`
	PasswordFile string   `help:"File whose first line is the password there, readable only by its owner; - is standard input. Default: ask." placeholder:"FILE" needs:"imap,pop3"`
	OAuth2       bool     `name:"oauth2" help:"The password is an OAuth 2 access token (Outlook.com, Microsoft 365, Gmail)." xor:"oauth2" needs:"imap"`
	TLS          string   `name:"tls" help:"Encryption of IMAP and POP3: implicit, starttls, none. Default: ${default}." enum:"implicit,starttls,none" default:"implicit" needs:"imap,pop3" placeholder:"MODE"`
	CAFile       string   `name:"ca-file" help:"Trust this certificate authority for the old server." placeholder:"FILE" type:"path" needs:"imap,pop3"`
	AcceptRisk   []string `help:"Accept a named risk: mix-mail, cleartext, mass-removal, incomplete-source, wrong-size." placeholder:"RISK" enum:"mix-mail,cleartext,mass-removal,incomplete-source,wrong-size"`
}

func (c *accountImportCmd) checkUsage() error {
	if c.CAFile != "" && c.TLS == string(remote.None) {
		return exit.Errorf(exit.Usage, "--ca-file cannot be used with --tls none")
	}
	return nil
}

func (c *accountImportCmd) Run(e *env, a adminClient) error {
	target, err := findTarget(e, a, c.Address)
	if err != nil {
		return err
	}
	if c.Abandon {
		sink := &importsink.Account{Admin: a, Address: target.address, ID: target.id}
		if _, err := sink.ImportUIDLs(e.ctx, "finish", nil, false); err != nil {
			return err
		}
		return c.printReport(e.stdout, &migrate.Report{})
	}
	if c.Sieve != "" && cmp.Or(c.IMAP, c.Maildir, c.Mbox, c.MH, c.Cyrus) == "" {
		return c.importOnlyScripts(e, a, target)
	}

	login, err := c.readLogin(e)
	if err != nil {
		return err
	}
	defer clear(login.Password)
	var listed []migrate.ListedUIDL
	login.Address = c.POP3
	if c.POP3 != "" {
		listed, err = remote.ListPOP3(e.ctx, login)
		if err != nil {
			return fmt.Errorf("--pop3: %w", explainDialError(err))
		}
	}
	src, err := c.openSource(e, login)
	if err != nil {
		return err
	}

	report, err := c.importAccount(e, a, target, src, listed)
	closeErr := src.Close()
	if err != nil {
		report.Findings = append(report.Findings, migrate.Finding{
			Kind:   migrate.Missing,
			Reason: "the run did not finish: " + err.Error(),
		})
	} else if closeErr != nil {
		fmt.Fprintln(e.stderr, "altmail: closing the source:", closeErr)
	}
	err = errors.Join(err, c.printReport(e.stdout, report), c.writeManifest(report))
	return explainImportResult(report, err)
}

// importAccount imports the mail and then the scripts. It returns a report even with an error.
func (c *accountImportCmd) importAccount(
	e *env, a adminClient, target targetAccount, src migrate.Source, listed []migrate.ListedUIDL,
) (*migrate.Report, error) {
	bar := newProgress(e, "imported")
	o := migrate.Options{
		Progress:   bar.show,
		Found:      func(f migrate.Finding) { bar.printNote("%s", f) },
		Patience:   2 * time.Minute,
		Follow:     c.Follow,
		Check:      c.Check,
		Include:    c.Include,
		Exclude:    c.Exclude,
		AcceptRisk: c.AcceptRisk,
		KeepUIDLs:  true,
		POP3:       listed,
	}
	if c.Check {
		bar.verb = "compared"
		o.Found = nil
	}
	sink := &importsink.Account{
		Admin:      a,
		Address:    target.address,
		ID:         target.id,
		Source:     src.ID(),
		AcceptRisk: c.AcceptRisk,
	}
	report, err := migrate.Run(e.ctx, src, sink, o)
	bar.bar.end()
	if err != nil {
		return report, err
	}
	return report, c.importScripts(e, a, target, report)
}

// explainImportResult returns the error, with its exit code, that an import ends with.
func explainImportResult(report *migrate.Report, err error) error {
	switch {
	case errors.Is(err, context.Canceled):
		return exit.Errorf(exit.TryAgain, "interrupted; run the same command again to continue")
	case errors.Is(err, migrate.ErrUnreachable):
		return exit.Errorf(exit.TryAgain, "%w; run the same command again to continue", err)
	case err != nil:
		return err
	case report.Clean():
		return nil
	case report.Count(migrate.NewUIDs)+report.Count(migrate.Note) == len(report.Findings):
		return exit.Errorf(exit.Partly, "nothing is missing, but some messages have new UIDs; see above")
	}
	return exit.Errorf(exit.Partly, "the account differs from the source; see above")
}

// maxCheckLines keeps the report of --check short.
const maxCheckLines = 50

func (c *accountImportCmd) printReport(out io.Writer, r *migrate.Report) error {
	if c.JSON {
		return json.NewEncoder(out).Encode(r)
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	if c.POP3 != "" {
		fmt.Fprintf(w, "%d messages have the UIDL that the POP3 server lists.\n", r.UIDLs)
	}
	if !c.Check {
		fmt.Fprintf(w, "%d messages, %d bytes stored in this run; %d mailboxes complete; %d messages left out\n",
			r.Stored, r.Bytes, r.Complete, r.Skipped)
		if c.Follow {
			fmt.Fprintf(w, "%d messages of earlier runs changed, %d removed\n", r.Changed, r.Removed)
		}
		return w.Flush()
	}
	fmt.Fprintf(w, "Mail of %s, compared with its source\n\nMAILBOX\tAT SOURCE\tIMPORTED\tSIZE\tONLY HERE\n", c.Address)
	total := 0
	for _, m := range r.Mailboxes {
		total += m.Source
		fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%d\n", m.Name, m.Source, m.Here, humanize.IBytes(uint64(m.Bytes)), m.OnlyHere)
	}
	fmt.Fprintln(w)
	shown := map[migrate.Kind]int{}
	for _, f := range r.Findings {
		shown[f.Kind]++
		if shown[f.Kind] <= maxCheckLines {
			fmt.Fprintln(w, f)
		} else if shown[f.Kind] == maxCheckLines+1 {
			fmt.Fprintf(w, "%s: %d more; --manifest lists them all\n", f.Kind, r.Count(f.Kind)-maxCheckLines)
		}
	}
	if r.Clean() {
		fmt.Fprintf(w, "All %d messages are here, with the same content and flags.\n", total)
	} else {
		fmt.Fprintf(w, "Differences found: %d\n", len(r.Findings)-r.Count(migrate.Note))
	}
	return w.Flush()
}

// writeManifest renames a new file into place, so it never writes through a link.
func (c *accountImportCmd) writeManifest(r *migrate.Report) error {
	if c.Manifest == "" {
		return nil
	}
	if st, err := os.Lstat(c.Manifest); err == nil && !st.Mode().IsRegular() {
		return exit.Errorf(exit.Usage, "--manifest: %s is not a regular file", c.Manifest)
	}
	var m manifest
	tmp := c.Manifest + "." + rand.Text()
	if err := m.create(tmp); err != nil {
		return err
	}
	for _, f := range r.Findings {
		if err := m.writeLine(f); err != nil {
			_ = m.close() // it repeats the error of the write
			return errors.Join(err, os.Remove(tmp))
		}
	}
	if err := m.close(); err != nil {
		return errors.Join(err, os.Remove(tmp))
	}
	return os.Rename(tmp, c.Manifest)
}

func (c *accountImportCmd) openSource(e *env, login remote.Config) (src migrate.Source, err error) {
	switch {
	case c.IMAP != "":
		login.Address = c.IMAP
		src, err = remote.Dial(e.ctx, login)
		return src, explainDialError(err)
	case c.Maildir != "":
		src, err = c.openMaildir(e.ctx)
	case c.Mbox != "":
		src, err = mbox.Open(e.ctx, c.Mbox, c.Mailbox)
	case c.MH != "" || c.Cyrus != "":
		src, err = spool.Open(e.ctx, cmp.Or(c.MH, c.Cyrus))
	default:
		return nil, exit.Errorf(exit.Usage, "name a source: --imap, --maildir, --mbox, --mh, --cyrus or --sieve")
	}
	if err != nil {
		return nil, exit.With(exit.Data, err)
	}
	return src, nil
}

// openMaildir also accepts MH folders and Cyrus spools, which people often call Maildirs.
func (c *accountImportCmd) openMaildir(ctx context.Context) (migrate.Source, error) {
	s, err := maildir.Open(ctx, c.Maildir)
	if errors.Is(err, maildir.ErrNoMaildir) {
		if other, err := spool.Open(ctx, c.Maildir); !errors.Is(err, spool.ErrNoSpool) {
			return other, err
		}
	}
	if err != nil {
		return nil, err
	}
	s.AnySize = slices.Contains(c.AcceptRisk, maildir.RiskSize)
	return s, nil
}

// readLogin returns what IMAP and POP3 need for the old server, except its address.
func (c *accountImportCmd) readLogin(e *env) (cfg remote.Config, err error) {
	if c.IMAP == "" && c.POP3 == "" {
		return remote.Config{}, nil
	}
	isRemote := func(address string) bool { return address != "" && !isLoopback(address) }
	leavesHost := isRemote(c.IMAP) || isRemote(c.POP3)
	if c.TLS == string(remote.None) && leavesHost && !slices.Contains(c.AcceptRisk, riskClear) {
		return remote.Config{}, exit.Errorf(exit.NotAllowed,
			"the password would go over the network in the clear (--accept-risk=%s to do it anyway)", riskClear)
	}
	cfg = remote.Config{User: c.User, OAuth2: c.OAuth2, TLS: remote.TLS(c.TLS)}
	if cfg.User == "" {
		cfg.User = c.Address
	}
	if c.CAFile != "" {
		pem, err := os.ReadFile(c.CAFile)
		if err != nil {
			return remote.Config{}, exit.With(exit.Data, err)
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(pem) {
			return remote.Config{}, exit.Errorf(exit.Data, "%s holds no certificate", c.CAFile)
		}
		cfg.Certificates = &tls.Config{RootCAs: pool}
	}
	cfg.Password, err = readSecret(e, c.PasswordFile, "Password of "+cfg.User+" at "+cmp.Or(c.IMAP, c.POP3)+": ")
	return cfg, err
}

// explainDialError gives an error of the old server its exit code. It returns nil for nil.
func explainDialError(err error) error {
	if login, ok := errors.AsType[remote.LoginError](err); ok {
		return exit.With(exit.NotAllowed, login)
	}
	return exit.With(exit.Unavailable, err)
}

func isLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}
	ip := net.ParseIP(host)
	return host == "localhost" || (ip != nil && ip.IsLoopback())
}

// openSecret opens a file with secrets. Other users must not be able to read it.
func openSecret(path string) (*os.File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, exit.With(exit.Data, err)
	}
	st, err := f.Stat()
	if err != nil {
		f.Close()
		return nil, err
	}
	if st.Mode().Perm()&0o077 != 0 {
		f.Close()
		return nil, exit.Errorf(exit.NotAllowed, "%s holds passwords and others may read it: chmod 600 it", path)
	}
	return f, nil
}

// progress shows a progress bar and prints problems on separate lines.
type progress struct {
	e     *env
	bar   *bar
	start time.Time
	verb  string
}

func newProgress(e *env, verb string) *progress {
	return &progress{e: e, bar: newBar(e.stderr, false), start: time.Now(), verb: verb}
}

func (p *progress) show(r migrate.Progress) {
	perSecond := float64(r.Stored) / max(0.001, time.Since(p.start).Seconds())
	details := fmt.Sprintf("messages, %s, %.0f a second, %s", humanize.IBytes(uint64(r.Bytes)), perSecond, r.Mailbox)
	p.bar.showCount(p.verb, r.Done, r.Total, details)
}

// printNote prints a line of its own.
func (p *progress) printNote(format string, args ...any) {
	p.bar.end()
	fmt.Fprintf(p.e.stderr, format+"\n", args...)
}
