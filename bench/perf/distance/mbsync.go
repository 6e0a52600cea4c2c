package distance

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// mbsyncConfig leaves pipelining and fsync at mbsync's defaults.
const mbsyncConfig = `IMAPStore far
Host %s
Port %s
User %s
Pass %s
SSLType IMAPS
CertificateFile "%s"
Timeout 240

MaildirStore near
Path "%s/"
Inbox "%[6]s/INBOX"

Channel upload
Far :far:
Near :near:
Patterns %s-f*
Create Far
SyncState *
`

// timeUpload times one run of mbsync that uploads a new Maildir into new folders. dir is
// the server's directory, which holds its certificate.
func (t trial) timeUpload(ctx context.Context, dir string, folders, perFolder int) (_ times, err error) {
	maildir := filepath.Join(dir, "maildir")
	defer func() { err = errors.Join(err, os.RemoveAll(maildir)) }()
	for f := range folders {
		if err := t.writeFolder(filepath.Join(maildir, t.folderName(f)), f*perFolder, perFolder); err != nil {
			return nil, err
		}
	}
	host, port, err := net.SplitHostPort(t.farIMAPS)
	if err != nil {
		return nil, err
	}
	config := filepath.Join(maildir, ".mbsyncrc")
	text := fmt.Appendf(nil, mbsyncConfig, host, port, t.account.Address, t.account.Password, filepath.Join(dir, "cert.pem"), maildir, t.name)
	if err := os.WriteFile(config, text, 0o600); err != nil {
		return nil, err
	}
	// The script's own login comes first, so mbsync's login is a repeated one.
	return t.runScript(ctx, func(s *script) {
		began := time.Now()
		out, err := exec.CommandContext(ctx, "mbsync", "-c", config, "upload").CombinedOutput()
		s.times["mbsync"] = time.Since(began)
		s.failUnless(err == nil, "mbsync: %w: %.1000s", err, out)
		for f := range folders {
			s.checkMailbox(t.folderName(f), f*perFolder, perFolder, func(i int) []string {
				return []string{`\Seen`}[:i%2]
			})
		}
	})
}

// writeFolder writes a Maildir folder with n messages. Those with an odd index are seen.
func (t trial) writeFolder(dir string, first, n int) error {
	subdirs := []string{filepath.Join(dir, "cur"), filepath.Join(dir, "new"), filepath.Join(dir, "tmp")}
	for _, sub := range subdirs {
		if err := os.MkdirAll(sub, 0o700); err != nil {
			return err
		}
	}
	for i := first; i < first+n; i++ {
		name := fmt.Sprintf("%d.1.bench:2,%s", 1_700_000_000+i, "S"[:i%2])
		if err := os.WriteFile(filepath.Join(subdirs[0], name), bytes.ReplaceAll(t.mail.Message(i), []byte("\r\n"), []byte("\n")), 0o600); err != nil {
			return err
		}
	}
	// mbsync sleeps for a second if a directory has just changed.
	past := time.Now().Add(-time.Minute)
	return errors.Join(os.Chtimes(subdirs[0], past, past), os.Chtimes(subdirs[1], past, past))
}
