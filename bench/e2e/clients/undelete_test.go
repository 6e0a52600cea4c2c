//go:build e2e

package clients

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestUndeleteAfterArchiving lets clients that move mail by uploading it archive five messages and
// delete one by mistake. Undelete brings back only that one.
func TestUndeleteAfterArchiving(t *testing.T) {
	syncs := map[string]func(*seat){
		"mbsync":      func(s *seat) { s.again("mbsync", "-c", writeMbsyncConfig(s), "-a") },
		"offlineimap": func(s *seat) { s.again("offlineimap", "-c", writeOfflineimapConfig(s), "-o", "-u", "basic") },
	}
	h := open(t, []string{"mbsync", "offlineimap"})
	for name, sync := range syncs {
		// The first six messages have odd white space or no Message-ID, and later ones attachments.
		for _, archived := range []int{5, 30} {
			t.Run(fmt.Sprint(name, "/", archived), func(t *testing.T) {
				account := h.accounts[name]
				account.Address = fmt.Sprint(archived, account.Address)
				testkit.NoError(t, h.AddAccount(t.Context(), h.Nodes[0], account))
				s := h.seat(t, client{name: name, needs: []string{name}, messages: archived + 1})
				s.account = account
				s.begin()
				archiveAndUndelete(s, sync)
			})
		}
	}
}

func archiveAndUndelete(s *seat, sync func(*seat)) {
	runVerb := func(verb string, args ...string) string {
		out, err := s.h.Pipe(s.ctx, s.h.Nodes[0], "", append([]string{"account", verb, s.account.Address}, args...)...)
		testkit.NoError(s, err)
		return out
	}
	runVerb("set", "--undelete", "3d")
	sync(s)
	archived := len(s.want) - 1
	lost := s.want[0]
	archiveAllBut(s, lost.Raw)
	sync(s)
	if _, inbox := s.look("INBOX"); len(inbox) != 0 {
		s.Fatalf("INBOX still has %d messages", len(inbox))
	}

	out := runVerb("undelete", "--since", "1h")
	if !strings.Contains(out, fmt.Sprintf("left out %d messages", archived)) || !strings.Contains(out, "--all") {
		s.Errorf("undelete prints:\n%s", out)
	}
	if _, inbox := s.look("INBOX"); len(inbox) != 1 || !bytes.Equal(inbox[0].Raw, lost.Raw) {
		s.Fatalf("INBOX has %d messages, want only the lost one", len(inbox))
	}
	if _, archive := s.look("Archive"); len(archive) != archived {
		s.Errorf("Archive has %d messages, want %d", len(archive), archived)
	}
	runVerb("undelete", "--all")
	if _, inbox := s.look("INBOX"); len(inbox) != len(s.want) {
		s.Errorf("after --all, INBOX has %d messages, want %d", len(inbox), len(s.want))
	}
}

// archiveAllBut deletes the file of one message of INBOX, and moves the others to Archive under
// new names, as a mail reader does.
func archiveAllBut(s *seat, lost []byte) {
	for i, path := range s.paths("mail/INBOX/cur/*", "mail/INBOX/new/*") {
		text, err := os.ReadFile(path)
		testkit.NoError(s, err)
		if bytes.Equal(tuid.ReplaceAll(text, nil), lf(lost)) {
			err = os.Remove(path)
		} else {
			err = os.Rename(path, filepath.Join(s.dir, "mail/Archive/cur", fmt.Sprintf("%d.moved.host:2,S", i)))
		}
		testkit.NoError(s, err)
	}
}
