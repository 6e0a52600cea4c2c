//go:build e2e

package clients

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/migrate"
	mboxfile "altmail.se/altmail/frontend/migrate/mbox"
)

// writeMbox writes INBOX.mbox in a new directory, as an export does, and returns the directory.
func writeMbox(t *testing.T, messages []string) string {
	dir := t.TempDir()
	w, err := mboxfile.Create(dir)
	testkit.NoError(t, err)
	testkit.NoError(t, w.Mailbox(migrate.Mailbox{Name: "INBOX"}))
	for i, text := range messages {
		raw := fmt.Appendf(nil, "From: anna@example.org\r\nSubject: number %d\r\n%s", i, text)
		if _, _, err := w.Message(&migrate.Message{UID: uint32(i + 1), Date: time.Now(), Raw: raw}); err != nil {
			t.Fatal(err)
		}
	}
	testkit.NoError(t, w.Close(nil))
	return dir
}

func TestProgramsSplitExportedMbox(t *testing.T) {
	need(t, "formail", "mutt", "script")
	messages := []string{
		"\r\nplain\r\n",
		"Content-Length: 30\r\n\r\n" + strings.Repeat("x\r\n", 10),
		"\r\n\r\nFrom bo@example.org Mon Dec  1 10:00:00 2025\r\nFrom: bo@example.org\r\nTo: x\r\n\r\n",
		"\r\nbinary\n\r\n",
		"",
		"\r\nno line end",
	}
	const muttrc = `set pipe_split=yes wait_key=no sort=mailbox-order folder=.
push '<tag-pattern>~A<enter><tag-prefix><pipe-message>cat >part-$(ls | grep -c part-)<enter><exit>'
`
	for _, command := range []string{
		`FILENO=0 formail -s sh -c 'cat >part-$FILENO' <INBOX.mbox`,
		`HOME=$PWD TERM=vt100 timeout 60 script -qec 'mutt -n -F muttrc -R -f INBOX.mbox' /dev/null`,
	} {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", command)
		cmd.Dir = writeMbox(t, messages)
		testkit.NoError(t, os.WriteFile(filepath.Join(cmd.Dir, "muttrc"), []byte(muttrc), 0o600))
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%q", command, err, out)
		}
		for i, text := range messages {
			raw, err := os.ReadFile(filepath.Join(cmd.Dir, fmt.Sprint("part-", i)))
			part := string(raw)
			hasRightEnds := strings.Contains(part, "\r") == strings.Contains(text, "binary")
			if err != nil || !hasRightEnds || !strings.Contains(part, fmt.Sprint("number ", i)) {
				t.Errorf("%s: message %d is %q: %v", command, i, part, err)
			}
		}
	}
}
