package client

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"reflect"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// newReader returns a connection that only reads in, through a small buffer.
func newReader(in string) *Conn { return &Conn{r: bufio.NewReaderSize(strings.NewReader(in), 64)} }

func TestReadResponse(t *testing.T) {
	for _, c := range []struct {
		in   string
		want response
	}{
		{"* 12 EXISTS\r\n", response{values: []any{"12", "EXISTS"}}},
		{"* OK [UIDNEXT 7] next\r\n", response{values: []any{"OK"}, code: "UIDNEXT 7"}},
		{"* 1 FETCH (UID 5 FLAGS (\\Seen kwa) BODY[HEADER.FIELDS (SUBJECT)] {5}\r\na\r\nb) MODSEQ (9))\r\n", response{values: []any{
			"1", "FETCH", []any{"UID", "5", "FLAGS", []any{`\Seen`, "kwa"}, "BODY[HEADER.FIELDS (SUBJECT)]", []byte("a\r\nb)"), "MODSEQ", []any{"9"}}}}},
		{"* X {3}\r\n{1}\r\n", response{values: []any{"X", []byte("{1}")}}},
		{"* X ~{0}\r\n\r\n", response{values: []any{"X", []byte{}}}},
		{"* LIST () \"/\" \"a \\\"b\"\r\n", response{values: []any{"LIST", []any{}, []byte("/"), []byte(`a "b`)}}},
		{"* VANISHED (EARLIER) 1:3\r\n", response{values: []any{"VANISHED", []any{"EARLIER"}, "1:3"}}},
	} {
		imap := &IMAP{Conn: newReader(c.in + "1 OK\r\nx"), tag: "1 "}
		if _, err := imap.readResult(false); err != nil || len(imap.responses) != 1 || !reflect.DeepEqual(*imap.responses[0], c.want) {
			t.Errorf("%q: %+v, %v", c.in, imap.responses, err)
		}
		if rest, err := io.ReadAll(imap.r); err != nil || string(rest) != "x" {
			t.Errorf("%q: left %q, %v", c.in, rest, err)
		}
	}
	for _, bad := range []string{
		"\r\n", "*\r\n", "* \r\n", "* 1 FETCH (\r\n", "* x {99999999999}\r\n", "* x {99}\r\n", "* \"a\r\n", "* a\rb\r\n", "* a\n", "* )\r\n", "+ go on\r\n", "1 PERHAPS\r\n",
	} {
		imap := &IMAP{Conn: newReader(bad + "1 OK\r\n"), tag: "1 "}
		if _, err := imap.readResult(false); err == nil || Refused(err) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestJudge(t *testing.T) {
	for _, size := range []int{0, 300, 70_000} {
		raw := Octets("m1", size)
		trace := append([]byte("Received: x\r\n"), raw...)
		flipped := bytes.Clone(raw)
		flipped[len(flipped)-3] ^= 1
		for _, c := range []struct {
			raw       []byte
			delivered bool
			good      bool
		}{
			{raw, false, true}, {raw, true, true}, {trace, true, true}, {trace, false, false},
			{append([]byte("torn"), raw...), true, false}, {flipped, true, false}, {raw[:len(raw)-1], true, false}, {append(bytes.Clone(raw), '\n'), true, false},
		} {
			name, bad := Judge(c.raw, c.delivered)
			if (bad == "") != c.good || c.good && name != "m1" {
				t.Errorf("size %d, %d octets, delivered %v: %q %q", size, len(c.raw), c.delivered, name, bad)
			}
		}
	}
}

func TestSets(t *testing.T) {
	got, err := ParseSet("1,5:3,9")
	if err != nil || FormatSet(got) != "1,3,4,5,9" {
		t.Errorf("%v, %v", got, err)
	}
	for _, bad := range []string{"", "a", "1:", "1:4000000000", "4294967296"} {
		if got, err := ParseSet(bad); err == nil {
			t.Errorf("%q is %v", bad, got)
		}
	}
}

// serve plays a server that answers each expected line, tags cut off.
func serve(t *testing.T, greeting string, script ...string) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		r := bufio.NewReader(c)
		if _, err := io.WriteString(c, greeting); err != nil {
			return
		}
		for i := 0; i+1 < len(script); i += 2 {
			got, err := r.ReadString('\n')
			if err != nil {
				return
			}
			if got = strings.TrimSpace(got); !strings.HasSuffix(got, script[i]) {
				t.Errorf("asked %q, want %q", got, script[i])
				return
			}
			tag, _, _ := strings.Cut(got, " ")
			if _, err := io.WriteString(c, strings.ReplaceAll(script[i+1], "TAG", tag)); err != nil {
				return
			}
		}
	}()
	return l.Addr().String()
}

func TestIMAP(t *testing.T) {
	addr := serve(t, "* OK hello\r\n",
		"LOGIN \"a\" \"b\"", "TAG OK [CAPABILITY IMAP4rev1 QRESYNC] in\r\n",
		"SELECT \"INBOX\" (CONDSTORE)", "* 2 EXISTS\r\n* OK [UIDVALIDITY 5] v\r\n* OK [UIDNEXT 9] n\r\n* OK [HIGHESTMODSEQ 77] h\r\n* VANISHED (EARLIER) 3,4\r\n* 1 FETCH (UID 1 FLAGS (kwa) MODSEQ (70))\r\nTAG OK [READ-WRITE] done\r\n",
		"UID STORE 1 (UNCHANGEDSINCE 3) FLAGS (kwb)", "* 1 FETCH (UID 1 FLAGS (kwa) MODSEQ (70))\r\nTAG OK [MODIFIED 1] no\r\n",
		"UID MOVE 1 \"Done\"", "* OK [COPYUID 6 1:2 8:9] moved\r\n* 1 EXPUNGE\r\nTAG OK done\r\n",
		"UID EXPUNGE 7", "TAG NO [UNAVAILABLE] later\r\n",
		"UID EXPUNGE 7", "TAG NO never\r\n",
		"STATUS \"Done\" (MESSAGES)", "* STATUS Done (MESSAGES 2)\r\nTAG OK done\r\n",
		"APPEND \"Done\" (kwa) {2}", "+ go on\r\n",
		"ab", "t8 OK [APPENDUID 6 10] done\r\n",
		"IDLE", "+ idling\r\n* 3 EXISTS\r\n",
		"DONE", "* 2 EXPUNGE\r\nt9 OK done\r\n",
		"NOOP", "* BYE out\r\n",
	)
	c, err := DialIMAP(addr, "a", "b", 5*time.Second)
	testkit.NoError(t, err)
	defer c.Close()
	if !c.Can("QRESYNC") || c.Can("X") {
		t.Error("capabilities")
	}
	m, err := c.Select("INBOX", "CONDSTORE")
	if err != nil || m.Exists != 2 || m.Validity != 5 || m.Next != 9 || m.Highest != 77 || len(m.Vanished) != 2 || len(m.Changed) != 1 || m.Changed[0].ModSeq != 70 {
		t.Errorf("%+v, %v", m, err)
	}
	shown, modified, err := c.Store(1, "FLAGS", []string{"kwb"}, 3)
	if err != nil || !modified || shown == nil || shown.ModSeq != 70 {
		t.Errorf("%+v %v %v", shown, modified, err)
	}
	cp, err := c.Copy(true, "1", "Done")
	if err != nil || cp.Validity != 6 || len(cp.To) != 2 || cp.To[1] != 9 {
		t.Errorf("%+v %v", cp, err)
	}
	if err := c.Expunge("7"); err == nil || Refused(err) {
		t.Errorf("UNAVAILABLE refuses: %v", err)
	}
	if err := c.Expunge("7"); !Refused(err) {
		t.Errorf("NO does not refuse: %v", err)
	}
	if n, err := c.CountMessages("Done"); err != nil || n != 2 {
		t.Errorf("%d messages, %v", n, err)
	}
	if validity, uid, err := c.Append("Done", []string{"kwa"}, []byte("a"), []byte("b")); err != nil || validity != 6 || uid != 10 {
		t.Errorf("APPEND: %d %d, %v", validity, uid, err)
	}
	var exists, expunged uint32
	c.OnUpdate = func(u Update) {
		if u.Exists != nil {
			exists = *u.Exists
		}
		expunged += u.Expunged
	}
	if err := c.Idle(5 * time.Second); err != nil || exists != 3 || expunged != 2 {
		t.Errorf("%v: %d exist, %d expunged", err, exists, expunged)
	}
	_, err = c.Do("NOOP")
	var se *ReplyError
	if !errors.As(err, &se) || se.Status != "BYE" || Refused(err) {
		t.Errorf("BYE: %v", err)
	}
}

func TestHangUpDuringIdleIsTemporary(t *testing.T) {
	addr := serve(t, "* OK hello\r\n",
		`LOGIN "a" "b"`, "TAG OK [CAPABILITY IMAP4rev1] in\r\n",
		"IDLE", "+ idling\r\n",
	)
	c, err := DialIMAP(addr, "a", "b", time.Minute)
	testkit.NoError(t, err)
	defer c.Close()
	if err := c.Idle(time.Minute); !IsTemporary(err) {
		t.Errorf("IDLE returns %v, which is not a temporary error", err)
	}
}

func TestDeliver(t *testing.T) {
	ehlo, mail := "EHLO faults.example.org", "MAIL FROM:<writer@example.org>"
	begin := []string{ehlo, "250-x\r\n250 PIPELINING\r\n", mail, "250 ok\r\n", "RCPT TO:<a@x>", "250 ok\r\n", "DATA", "354 go\r\n", "A: b", "", "", "", "..x", ""}
	for _, c := range []struct {
		name   string
		script []string
		want   Answer
	}{
		{"taken", append(begin[:len(begin):len(begin)], ".", "250 2.0.0 ok\r\n"), Answer{Done: true}},
		{"later", append(begin[:len(begin):len(begin)], ".", "451 later\r\n"), Answer{}},
		{"never", append(begin[:len(begin):len(begin)], ".", "554 no\r\n"), Answer{Refused: true}},
		{"lost", begin, Answer{}},
		{"no such", []string{ehlo, "250 x\r\n", mail, "250 ok\r\n", "RCPT TO:<a@x>", "550 no\r\n"}, Answer{Refused: true}},
	} {
		got := Deliver(serve(t, "220 hi\r\n", c.script...), false, "writer@example.org", []string{"a@x"}, []byte("A: b\r\n\r\n.x\r\n"), 5*time.Second)
		if len(got) != 1 || got[0].Done != c.want.Done || got[0].Refused != c.want.Refused || (got[0].Err == nil) != c.want.Done {
			t.Errorf("%s: %+v", c.name, got)
		}
	}
	got := Deliver(serve(t, "220 hi\r\n", "LHLO faults.example.org", "250 x\r\n", mail, "250 ok\r\n", "RCPT TO:<a@x>", "250 ok\r\n", "RCPT TO:<b@x>", "250 ok\r\n",
		"DATA", "354 go\r\n", "A: b", "", ".", "250 ok\r\n451 not you\r\n"), true, "writer@example.org", []string{"a@x", "b@x"}, []byte("A: b\r\n"), 5*time.Second)
	if len(got) != 2 || !got[0].Done || got[1].Done || got[1].Refused {
		t.Errorf("LMTP: %+v", got)
	}
}

func TestParseReplyCode(t *testing.T) {
	for _, c := range []struct{ line, want string }{
		{"550 5.1.1 <me@example.org> unknown", "550 5.1.1"},
		{"451 4.3.2", "451 4.3.2"},
		{"451 4.3.2 x", "451 4.3.2"},
		{"554 10.0.0.1 is listed", "554"},
		{"554 me@example.org", "554"},
		{"500", "500"},
		{"552 5.2.123 full", "552 5.2.123"},
	} {
		if got := parseReplyCode([]byte(c.line)); got != c.want {
			t.Errorf("%q: %q, want %q", c.line, got, c.want)
		}
	}
}

// FuzzReply: no server's words can do harm.
func FuzzReply(f *testing.F) {
	for _, s := range []string{"250 ok\r\n", "250-a\r\n250 b\r\n", "250\r\n", "2\r\n", "999 x\n", "421 4.3.2 bye\r\n", "250-\r\n"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		c := &SMTP{Conn: newReader(s)}
		for range 20 {
			err := c.readReply("EHLO", '2')
			var no *ReplyError
			if errors.As(err, &no) && (len(no.Status) < 3 || len(no.Status) > 16) {
				t.Errorf("code %q", no.Status)
			}
			if err != nil && no == nil {
				return
			}
		}
	})
}

func FuzzReadResult(f *testing.F) {
	for _, s := range []string{
		"* 1 FETCH (UID 5 FLAGS (\\Seen) BODY[] {3}\r\nabc MODSEQ (9))\r\n", "1 OK [COPYUID 1 2:3 4:5] done\r\n", "* VANISHED (EARLIER) 1:9,11\r\n",
		"* SEARCH 1 2\r\n", "{9999999999999}\r\n", "+ \r\n", "* 5 EXISTS\r\n", "* x EXISTS\r\n", "{\r\n", "\n", "1 ",
	} {
		f.Add(s, false)
		f.Add(s, true)
	}
	f.Fuzz(func(t *testing.T, s string, skim bool) {
		c := &IMAP{Conn: newReader(s), Skim: skim, tag: "1 "}
		for range 100 {
			r, err := c.readResult(false)
			if r.Literal < 0 || r.Literal > int64(len(s)) || r.Hits < 0 {
				t.Errorf("%+v", r)
			}
			if err != nil && !Usable(err) {
				return
			}
		}
	})
}
