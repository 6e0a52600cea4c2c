package migrate_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore"
)

var histories = flag.Int("histories", 10, "random histories for each kind of source")

// history changes a source at random between runs that fail at random.
type history struct {
	*rig
	*rand.Rand
	server
	kind   string
	serial uint32
	local  []string // subjects of mail that arrived in the account
}

func TestHistories(t *testing.T) {
	testkit.MarkSlow(t)
	for k, kind := range []string{"imap", "maildir", "mbox"} {
		for seed := range *histories {
			t.Run(fmt.Sprint(kind, "/", seed), func(t *testing.T) {
				h := &history{rig: newRig(t), Rand: rand.New(rand.NewPCG(uint64(seed), uint64(k))), kind: kind, serial: 10}
				h.play()
			})
		}
	}
}

func (h *history) play() {
	h.folders = []*folder{box("INBOX", "", 1), box("A", "", 2), box("B", "", 2)}
	h.sink.AcceptRisk = []string{"mix-mail"}
	switch h.kind {
	case "imap":
		h.serve(&h.server)
	case "mbox":
		h.useMbox()
	}
	killed, faults := errors.New("killed"), true
	h.onAppend(func(msgs []*migrate.Message, store func([]*migrate.Message) error) error {
		if !faults || h.IntN(4) > 0 {
			return store(msgs)
		}
		return errors.Join(store(msgs[:1+h.IntN(len(msgs))]), []error{killed, errAway}[h.IntN(2)])
	})
	for range 6 {
		for range 10 {
			h.change()
		}
		h.publish()
		before, o := h.contents(), []migrate.Options{plain, follow, forced}[h.IntN(3)]
		report, err := h.try(o)
		if !errors.Is(err, killed) {
			testkit.NoError(h, err)
			h.verify(report, o)
		}
		h.verifyNothingLost(before)
	}
	faults = false
	for _, f := range h.folders {
		f.damaged = false
		for _, m := range f.letters {
			m.fault = ""
		}
	}
	h.publish()
	report, err := h.try(forced)
	testkit.NoError(h, err)
	h.verify(report, forced)
	h.verify(h.run(check), forced)
	if again := h.run(follow); again.Stored+again.Changed+again.Removed > 0 {
		h.Errorf("a further run did something: %+v", again)
	}
}

func (h *history) change() {
	h.serial++
	f, other, name := h.folders[h.IntN(3)], h.folders[h.IntN(3)], fmt.Sprint("m", h.serial)
	add := func(f *folder, subject string) {
		f.add(subject, "")
		m := f.letters[len(f.letters)-1]
		if m.file = h.IntN(1e9); h.IntN(6) == 0 {
			m.fault = []string{"NO", "BYE", "NIL", "silent"}[h.IntN(4)]
		}
	}
	if len(f.letters) == 0 || h.IntN(3) == 0 {
		add(f, name)
		return
	}
	i := h.IntN(len(f.letters))
	switch m := f.letters[i]; h.IntN(12) {
	case 0, 1:
		m.flags = []string{"", `\Seen`}[h.IntN(2)]
	case 2:
		add(other, m.subject)
	case 3, 4:
		f.letters = slices.Delete(f.letters, i, i+1)
		add(other, m.subject)
	case 5:
		f.letters = slices.Delete(f.letters, i, i+1)
	case 6:
		m.fault = "NO"
	case 7:
		for _, m := range f.letters {
			m.fault, m.file = "", h.IntN(1e9)
		}
	case 8:
		f.damaged = !f.damaged && f.name != "INBOX"
	case 9: // the server rebuilds its index
		slices.Reverse(f.letters)
		for i, m := range f.letters {
			m.uid = uint32(i + 1)
		}
		f.validity = h.serial
	case 10:
		if f.name != "INBOX" {
			f.name = name
		}
	case 11:
		h.local = append(h.local, name)
		[]func(string){h.deliver, h.save}[h.IntN(2)](name)
	}
}

// publish writes the model to disk.
func (h *history) publish() {
	h.remove(".")
	for _, f := range h.folders {
		switch h.kind {
		case "mbox":
			text := map[bool]string{true: "garbage"}[f.damaged]
			for _, m := range f.letters {
				text += fromLine + map[bool]string{true: "Status: RO\r\n"}[m.flags != ""] + mail(m.subject) + "\n"
			}
			h.write(f.name, text)
		case "maildir":
			dir, list := strings.TrimSuffix("."+f.name, "INBOX"), fmt.Sprintf("3 V%d N1\n", f.validity)
			unseen := len(f.letters) - h.IntN(3)
			for i, m := range f.letters {
				text := mail(m.subject)
				if m.fault != "" {
					text = cutOff
				}
				if i < unseen {
					list += fmt.Sprintf("%d :%d\n", m.uid, m.file)
				}
				h.write(fmt.Sprint(dir, "/cur/", m.file, ":2,", strings.Trim(m.flags, `\en`)), text)
			}
			if h.write(dir+"/dovecot-uidlist", list); f.damaged {
				h.remove(dir + "/cur")
				h.write(dir+"/cur", "not a directory")
			}
		}
	}
}

// verify checks that the report names every difference between source and account.
func (h *history) verify(report *migrate.Report, o migrate.Options) {
	type key struct {
		box, subject string
		seen         bool
	}
	named := func(kind migrate.Kind, box string, m *letter) bool {
		return slices.ContainsFunc(report.Findings, func(f migrate.Finding) bool {
			return f.Kind == kind && f.Mailbox == box &&
				(m == nil || f.Message == "" || f.Message == fmt.Sprint("UID ", m.uid) || strings.Contains(f.Message, fmt.Sprint("/", m.file, ":")))
		})
	}
	here, contents := map[key]int{}, h.contents()
	for _, m := range contents {
		here[key{m.box.Name, m.subject, o.Follow && m.Flags&mailstore.FlagSeen != 0}]++
	}
	for _, subject := range h.local {
		here[key{"INBOX", subject, false}]--
	}
	for _, f := range h.folders {
		for _, m := range f.letters {
			if named(migrate.Missing, f.name, m) {
				if m.fault == "" && !f.damaged {
					h.Errorf("%s: readable message %s was left out", f.name, m.subject)
				}
				continue
			}
			here[key{f.name, m.subject, o.Follow && m.flags != ""}]--
			for _, x := range contents {
				if h.kind == "imap" && x.box.Name == f.name && x.box.UIDValidity == f.validity && uint32(x.UID) == m.uid && x.subject != m.subject {
					h.Errorf("%s: UID %d is %s here and %s at the source", f.name, m.uid, x.subject, m.subject)
				}
			}
		}
	}
	for k, n := range here {
		if n < 0 || n > 0 && o.Follow && !named(migrate.Extra, k.box, nil) && !named(migrate.Missing, k.box, nil) {
			h.Fatalf("%+v: %+d copies, not reported in %q", k, n, report.Findings)
		}
	}
}

// verifyNothingLost checks that a run kept a copy of everything that the source still has.
func (h *history) verifyNothingLost(before []stored) {
	after := h.contents()
	for _, f := range h.folders {
		for _, m := range f.letters {
			same := func(x stored) bool { return x.subject == m.subject }
			if slices.ContainsFunc(before, same) && !slices.ContainsFunc(after, same) {
				h.Fatalf("the only copy of %s was removed", m.subject)
			}
		}
	}
}
