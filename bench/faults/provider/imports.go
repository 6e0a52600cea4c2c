package provider

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strings"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapserver"
	"github.com/emersion/go-imap/v2/imapserver/imapmemserver"

	"altmail.se/altmail/bench/lab"
)

// The subjects of the notices about imports.
const (
	importedNotice     = "Your old mail is here"
	importPausedNotice = "The import of your old mail is paused"
	importFailedNotice = "The import of your old mail has failed"
)

const oldPassword = "password-at-the-old-provider"

// oldProvider is the IMAP server that customers come from.
type oldProvider struct {
	host        string
	certificate tls.Certificate
}

// importJob is the output of altmail account import-job show --json.
type importJob struct{ State, Reason string }

// prepareOldProvider returns the table of the nodes' configuration that lets them reach it.
func (r *run) prepareOldProvider() (table string, err error) {
	// Its port is fixed, so runs beside each other need different addresses, even with one seed.
	r.old.host = fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(250), rand.IntN(250), 1+rand.IntN(250))
	ca, err := lab.NewAuthority(r.Dir)
	if err != nil {
		return "", err
	}
	issued, err := ca.Issue(r.old.host)
	if err != nil {
		return "", err
	}
	r.old.certificate = issued.Certificate
	return fmt.Sprintf("[outbound]\nloopback_only = true\nca_file = %q\n", ca.CertFile), nil
}

// serveOldMail serves an account that is named after its first message.
func (r *run) serveOldMail(mail []message) (stop func() error, err error) {
	user := imapmemserver.NewUser(mail[0].name, oldPassword)
	for _, folder := range folders {
		err = user.Create(folder, nil)
		if err != nil {
			return nil, err
		}
	}
	for _, m := range mail {
		_, err = user.Append(m.folder, bytes.NewReader(r.texts[m.name]), &imap.AppendOptions{Time: r.began})
		if err != nil {
			return nil, err
		}
	}
	users := imapmemserver.New()
	users.AddUser(user)
	listener, err := tls.Listen("tcp", r.old.host+":993", &tls.Config{Certificates: []tls.Certificate{r.old.certificate}})
	if err != nil {
		return nil, err
	}
	server := imapserver.New(&imapserver.Options{
		NewSession: func(*imapserver.Conn) (imapserver.Session, *imapserver.GreetingData, error) {
			return users.NewSession(), nil, nil
		},
		Logger: log.New(io.Discard, "", 0),
	})
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(listener) }()
	return func() error { return errors.Join(listener.Close(), <-ended) }, nil
}

// importMail gives a customer's old account two more messages, and imports it again. Only those two
// may arrive, whatever has happened to the earlier copies.
func (r *run) importMail(a *account) (err error) {
	source := slices.Clone(a.oldMail)
	for range 2 {
		name, _ := r.composeMail(stranger)
		source = append(source, message{name: name, folder: pickOne(r, folders)})
	}
	stop, err := r.serveOldMail(source)
	if errors.Is(err, os.ErrPermission) {
		r.noteStep("left out, because port 993 needs root")
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()

	hasStarted, err := r.startImport(a, source[0].name)
	if err != nil || !hasStarted {
		return err
	}
	job, err := r.awaitImport(a)
	switch {
	case err != nil:
		return err
	case job.State == "finished":
		a.recordImport(source, done)
	case job == importJob{"paused", "full"} && a.quota > 0:
		a.recordImport(source, unknown)
		a.oldMail = nil // the next import is from another account
		err = r.runCommand("account", "import-job", "cancel", a.address)
	default:
		return fmt.Errorf("the import is %+v", job)
	}
	return errors.Join(err, r.readMail(a))
}

// startImport reports whether an import has begun. An account that can take no mail must refuse it.
func (r *run) startImport(a *account, user string) (bool, error) {
	result, err := r.tryCommand(oldPassword, "account", "import-job", "start", a.address, r.old.host, user, "--password-file", "-")
	if err != nil {
		return false, err
	}
	isFull := a.quota > 0 && strings.Contains(result.Stderr, "no room")
	if isFull || !a.canChange() {
		r.noteStep("refused")
		return false, expectCode(result, exitNotAllowed)
	}
	a.notices++
	if strings.Contains(result.Stderr, "is under way") { // the command was repeated after a lost answer
		return true, nil
	}
	return true, expectCode(result, 0)
}

// awaitImport waits until an account's import has paused or ended.
func (r *run) awaitImport(a *account) (job importJob, err error) {
	err = r.awaitSuccess("the import", func() error {
		out, err := r.pipeCommand("", "account", "import-job", "show", a.address, "--json")
		if err != nil {
			return finalError{err}
		}
		job = importJob{}
		err = json.Unmarshal([]byte(out), &job)
		if err == nil && job.State == "running" {
			return errors.New(out)
		}
		return err
	})
	r.noteStep("%s", job.State)
	return job, err
}

// recordImport records an import of the old mail and more. After a restore, a message comes again
// if its copies are deleted, or in Trash or Junk (docs/import.md).
func (a *account) recordImport(source []message, o outcome) {
	for i, old := range source {
		isCopy := func(m message) bool {
			return m.name == old.name && !m.isHidden() && slices.Contains(folders, m.folder)
		}
		isSureCopy := func(m message) bool { return isCopy(m) && !m.unsure }
		switch {
		case i < len(a.oldMail) && !a.forgotImports, a.countMail(isSureCopy) > 0:
		case a.countMail(isCopy) > 0:
			a.addMessage(old.name, old.folder, unknown)
		default:
			a.addMessage(old.name, old.folder, o)
		}
	}
	a.oldMail = source
	a.forgotImports = false
}
