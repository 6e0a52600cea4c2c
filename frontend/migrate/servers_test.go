package migrate_test

import (
	"bufio"
	"cmp"
	"encoding/base64"
	"fmt"
	"hash/crc32"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/remote"
	"altmail.se/altmail/mailstore"
)

// folder and letter model the mail at a source.
type folder struct {
	name, attrs    string
	validity, last uint32
	letters        []*letter
	damaged        bool
}

type letter struct {
	uid            uint32
	subject, flags string
	fault          string // how FETCH fails: NO, BYE, NIL or silent
	file           int    // name in a Maildir
}

func (f *folder) add(subject, flags string) *folder {
	f.last++
	f.letters = append(f.letters, &letter{uid: f.last, subject: subject, flags: flags})
	return f
}

// server is an IMAP server with selectable quirks.
type server struct {
	folders                 []*folder
	caps, prefix, separator string
	exchange                bool // OAuth only, estimated sizes, answers in any order, unquoted names
	bodies                  int  // number sent
}

// served stops its server on Close, so tests can change the model between runs.
type served struct {
	migrate.Source
	stop func()
}

func (s served) Close() error {
	defer s.stop()
	return s.Source.Close()
}

func (r *rig) serve(s *server) {
	r.open = func() (migrate.Source, error) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		testkit.NoError(r, err)
		var wg sync.WaitGroup
		wg.Go(func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				s.session(c)
			}
		})
		src, err := remote.Dial(r.Context(), remote.Config{Address: l.Addr().String(), User: "u", Password: []byte("p"), TLS: remote.None, OAuth2: s.exchange})
		return served{src, func() { l.Close(); wg.Wait() }}, err
	}
}

func (s *server) session(c net.Conn) {
	defer c.Close()
	say := func(format string, args ...any) { fmt.Fprintf(c, format+"\r\n", args...) }
	say("* OK ready")
	var f *folder
	for in := bufio.NewScanner(c); in.Scan(); {
		line, status := in.Text(), "OK"
		words := append(strings.Fields(line), "", "")
		switch command := words[1]; command {
		case "LOGIN":
			if s.exchange {
				status = "NO"
			}
		case "AUTHENTICATE":
			if say("+"); !in.Scan() || in.Text() != base64.StdEncoding.EncodeToString([]byte("user=u\x01auth=Bearer p\x01\x01")) {
				status = "NO"
			}
		case "CAPABILITY":
			say("* CAPABILITY IMAP4rev1 NAMESPACE %s", s.caps)
		case "NAMESPACE":
			say("* NAMESPACE ((%q %q)) NIL NIL", s.prefix, cmp.Or(s.separator, "/"))
		case "LIST", "LSUB":
			for _, f := range s.folders {
				name := fmt.Sprintf("{%d}\r\n%s", len(f.name), f.name)
				if s.exchange {
					name = f.name
				}
				say("* %s (%s) %q %s", command, f.attrs, cmp.Or(s.separator, "/"), name)
			}
		case "EXAMINE":
			i := slices.IndexFunc(s.folders, func(f *folder) bool { return strings.HasSuffix(line, `"`+f.name+`"`) && !f.damaged })
			if i < 0 {
				status = "NO"
				break
			}
			f = s.folders[i]
			say("* FLAGS (OIB-Seen-[Gmail]/All)\r\n* %d EXISTS\r\n* OK [UIDVALIDITY %d]\r\n* OK [UIDNEXT %d] {1}", len(f.letters), f.validity, f.last+1)
		case "UID":
			if status = s.fetch(f, words[3], line, say); status == "BYE" {
				say("* BYE internal error")
				return
			}
		case "LOGOUT":
		default:
			status = "BAD"
		}
		say("%s %s done", words[0], status)
	}
}

func (s *server) fetch(f *folder, set, line string, say func(string, ...any)) (status string) {
	letters, excess := slices.Clone(f.letters), 0
	if s.exchange {
		slices.Reverse(letters)
		excess = 1000
	}
	for _, m := range letters {
		text, id := mail(m.subject), ""
		if strings.Contains(line, "X-GM-MSGID") {
			id = fmt.Sprint(" X-GM-MSGID ", crc32.ChecksumIEEE([]byte(text)))
		}
		switch {
		case strings.HasSuffix(line, "FLAGS)"):
			say(`* 1 FETCH (UID %d FLAGS (%s))`, m.uid, m.flags)
		case set == "1:*" && m.fault == "BYE":
			return m.fault
		case set == "1:*":
			say(`* 1 FETCH (FLAGS (%s) UID %d RFC822.SIZE %d INTERNALDATE " 1-Jan-2024 10:00:00 +0100"%s)`, m.flags, m.uid, len(text)+excess, id)
		case !strings.Contains(","+set+",", fmt.Sprint(",", m.uid, ",")) || m.fault == "silent":
		case m.fault == "NIL":
			say("* 1 FETCH (UID %d BODY[] NIL)", m.uid)
		case m.fault != "":
			return m.fault
		default:
			s.bodies++
			say("* 1 FETCH (BODY[] {%d}\r\n%s UID %d)", len(text), text, m.uid)
		}
	}
	return "OK"
}

func box(name, attrs string, validity uint32, subjects ...string) *folder {
	f := &folder{name: name, attrs: attrs, validity: validity}
	for _, s := range subjects {
		f.add(s, "")
	}
	return f
}

func TestGmail(t *testing.T) {
	for _, caps := range []string{"X-GM-EXT-1", ""} {
		r := newRig(t)
		s := &server{caps: caps, folders: []*folder{
			box("INBOX", "", 9, "a", "b"), box("[Gmail]", `\Noselect`, 0), box("[Gmail]/All Mail", `\All`, 3, "a", "b", "sent", "old", "older"),
			box("[Gmail]/Starred", `\Flagged`, 1, "a", "old"), box("[Gmail]/Important", `\Important`, 2, "b"), box("[Gmail]/Sent Mail", `\Sent`, 5, "sent"),
		}}
		r.serve(s)
		r.run(plain)
		r.run(follow)
		r.want("INBOX:1=a INBOX:2=b [Gmail]/All Mail:1=old [Gmail]/All Mail:2=older [Gmail]/Sent Mail:1=sent")
		r.wantSubscribed("INBOX", "[Gmail]/All Mail", "[Gmail]/Sent Mail")
		if caps != "" && s.bodies != 5 {
			t.Errorf("%d downloads for 5 messages", s.bodies)
		}
		if _, err := r.anna.Mailbox("Sent"); err == nil || r.mailbox("[Gmail]/Sent Mail").SpecialUse != mailstore.UseSent {
			t.Error("there is not exactly one mailbox for sent mail")
		}
		// The user archives one message and moves another back to the inbox.
		inbox := s.folders[0].add("old", "")
		inbox.letters = inbox.letters[1:]
		r.run(follow)
		r.run(check)
		r.want("INBOX:2=b INBOX:3=old [Gmail]/All Mail:2=older [Gmail]/All Mail:3=a [Gmail]/Sent Mail:1=sent")
	}
}

func TestOutlook(t *testing.T) {
	r := newRig(t)
	r.serve(&server{exchange: true, folders: []*folder{box("Inbox", "", 14, "a", "b"), box("Sent Items", `\Sent`, 14, "c"), box("Calendar", "", 14, "d")}})
	r.run(migrate.Options{Exclude: []string{"Calendar"}}, "new-uids: Sent Items")
	r.run(migrate.Options{Exclude: []string{"Calendar"}, Check: true})
	r.want("INBOX:1=a INBOX:2=b Sent Items:1=c")
}

// Courier and cPanel put all folders below "INBOX.". Courier also repeats UIDVALIDITY.
func TestInboxPrefix(t *testing.T) {
	r := newRig(t)
	sent := box("INBOX.Sent", `\Sent`, 7, "b", "c")
	s := &server{prefix: "INBOX.", separator: ".", folders: []*folder{sent, box("INBOX.INBOX", "", 8, "d"), box("INBOX.x.y/z", "", 9, "e"), box("INBOX", "", 7, "a")}}
	r.serve(s)
	r.run(plain, "new-uids: Sent")
	sent.letters = sent.letters[1:]
	sent.letters[0].flags = `\Seen`
	r.run(follow)
	r.want("INBOX:1=a INBOX (2):1=d Sent:2=c+S x/y_z:1=e")
	r.wantSubscribed("INBOX", "INBOX (2)", "Sent", "x/y_z")
	if s.bodies != 5 {
		t.Errorf("%d downloads for 5 messages", s.bodies)
	}
}

func TestOddServer(t *testing.T) {
	r := newRig(t)
	inbox := box("INBOX", `\HasNoChildren \`, 1).add("a", `\Seen \Odd [x] ö f(x)`).add("b", "smile:)").add("c", `"open`)
	for _, fault := range []string{"NO", "BYE", "NIL", "silent", ""} {
		inbox.add("d", "")
		inbox.letters[inbox.last-1].fault = fault
	}
	r.serve(&server{folders: []*folder{
		inbox, {name: "Damaged", damaged: true}, box("&BBAAJgQx-", "", 2, "e"), box("R&D", `\a) "b`, 3, "f"), box(strings.Repeat("x", 300), "", 4),
	}})
	r.run(plain, "missing: Damaged", "UID 4:", "UID 5:", "UID 6:", "UID 7:", `\\Odd`, "attribute", "UTF-7", "shortened")
	r.want("INBOX:1=a+S+&APY-+[x_+f_x_ INBOX:2=b+smile: INBOX:3=c+_open INBOX:8=d R&D:1=f А&б:1=e")
}
