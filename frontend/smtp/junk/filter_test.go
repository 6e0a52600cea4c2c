package junk

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/d--j/go-milter"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
)

func serveHTTP(t *testing.T, h http.HandlerFunc) string {
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

func TestRspamd(t *testing.T) {
	w := newWorld(t)
	var answer atomic.Value
	m := letter(friend, proven, w.anna, w.bo)
	m.Helo = "out\x01.example.net"
	address := serveHTTP(t, func(rw http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		h := r.Header
		if got := fmt.Sprint(r.URL, h["Ip"], h["Helo"], h["From"], h["Rcpt"], h["User"]); string(body) != string(m.Raw) ||
			got != "/checkv2 [192.0.2.1] [out.example.net] [<"+friend+">] [<anna@example.org> <bo@example.org>] []" {
			t.Errorf("rspamd got %s and %q", got, body)
		}
		io.WriteString(rw, answer.Load().(string))
	})
	j := w.judge(func(c *Config) { c.Rspamd, c.OnFailure = address, Defer })
	for action, want := range map[string]Outcome{
		"no action": {}, "greylist": {}, "add header": {Junk, ByRspamd}, "rewrite subject": {Junk, ByRspamd}, "discard": {Junk, ByRspamd},
		"soft reject": {Defer, ByRspamd}, "reject": {Refuse, ByRspamd},
	} {
		answer.Store(`{"action":"` + action + `","score":6.5,"messages":{"smtp_message":"no\r\n250 ok"}}`)
		if v := w.expect(action, j, m, want); string(v.Fields) != "X-Spam-Score: 6.50\r\n" || want.Action >= Defer && v.Text != "no  250 ok" {
			t.Errorf("%s: fields %q, text %q", action, v.Fields, v.Text)
		}
	}
	for _, text := range []string{"", "{}", `{"error":"x"}`, "<html>"} {
		answer.Store(text)
		w.expect(text, j, m, Outcome{Defer, ByFailure})
	}
	if h := j.Stats().Filters[0]; !h.Failing || h.Failures != 4 {
		t.Errorf("%+v", h)
	}
	answer.Store(`{"action":"no action"}`)
	w.expect("DMARC still counts", j, &Message{Client: m.Client, Helo: m.Helo, From: m.From, To: m.To, Raw: m.Raw, Auth: &rejected}, Outcome{Junk, ByDMARC})
	if h := j.Stats().Filters[0]; h.Failing {
		t.Errorf("%+v", h)
	}
}

// serveBytes answers each connection with first, and then with repeat until it closes.
func serveBytes(t *testing.T, first, repeat string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				for _, err := io.WriteString(conn, first); err == nil && repeat != ""; {
					_, err = io.WriteString(conn, repeat)
				}
				io.Copy(io.Discard, conn)
			}()
		}
	}()
	return l.Addr().String()
}

func TestBrokenFilters(t *testing.T) {
	w := newWorld(t)
	const greeting = "\x00\x00\x00\x0dO\x00\x00\x00\x06\x00\x00\x00\x00\x00\x00\x00\x00"
	for name, address := range map[string]string{
		"absent":           "unix:" + filepath.Join(t.TempDir(), "none"),
		"silent":           serveBytes(t, "", ""),
		"empty packet":     serveBytes(t, "\x00\x00\x00\x00", ""),
		"endless progress": serveBytes(t, greeting, "\x00\x00\x00\x01p"),
		"status 500":       serveBytes(t, "HTTP/1.1 500 x\r\nContent-Length: 22\r\n\r\n"+`{"action":"no action"}`, ""),
	} {
		for onFailure, want := range map[Action]Outcome{Accept: {}, Defer: {Defer, ByFailure}} {
			j := w.judge(func(c *Config) {
				c.Rspamd, c.Milters, c.OnFailure, c.Timeout = address, []string{address}, onFailure, 50*time.Millisecond
			})
			w.expect(name, j, letter(friend, proven, w.anna), want)
			if h := j.Stats().Filters; !h[0].Failing || !h[1].Failing {
				t.Errorf("%s: %+v", name, h)
			}
		}
	}
}

func TestProbeFindsAbsentFilter(t *testing.T) {
	j := newWorld(t).judge(func(c *Config) { c.Rspamd = "unix:" + filepath.Join(t.TempDir(), "none") })
	j.ProbeChecks(t.Context())
	if !j.Stats().Filters[0].Failing {
		t.Error("the filter counts as working")
	}
}

// scripted is a milter that acts on the envelope sender, and reports what it saw.
type scripted struct {
	milter.NoOpMilter
	from, seen string
}

func (s *scripted) Connect(host, family string, port uint16, addr string, _ milter.Modifier) (*milter.Response, error) {
	s.seen = fmt.Sprintf("%s %s %d %s", host, family, port, addr)
	return milter.RespContinue, nil
}

func (s *scripted) MailFrom(from, _ string, m milter.Modifier) (*milter.Response, error) {
	if m.Get(milter.MacroAuthAuthen) == "thief@example.org" {
		return milter.RespReject, nil
	}
	if s.from = from; from == "early" {
		return milter.RespTempFail, nil
	}
	return milter.RespContinue, nil
}

func (s *scripted) RcptTo(to, _ string, _ milter.Modifier) (*milter.Response, error) {
	if s.from == "picky" && to == "bo@example.org" {
		return milter.RespReject, nil
	}
	return milter.RespContinue, nil
}

func (s *scripted) Header(name, value string, _ milter.Modifier) (*milter.Response, error) {
	s.seen += fmt.Sprintf(" %s=%q", name, value)
	return milter.RespContinue, nil
}

func (s *scripted) BodyChunk(chunk []byte, _ milter.Modifier) (*milter.Response, error) {
	s.seen += fmt.Sprintf(" %q", chunk)
	return milter.RespContinue, nil
}

func (s *scripted) EndOfMessage(m milter.Modifier) (*milter.Response, error) {
	switch s.from {
	case "echo":
		return milter.RespAccept, m.AddHeader("X-Seen", m.Get(milter.MacroQueueId)+"\r\n\t"+s.seen)
	case "flag":
		return milter.RespAccept, m.ChangeHeader(1, "X-Spam-Flag", "YES")
	case "subject":
		return milter.RespAccept, m.AddHeader("Subject", "another")
	case "quarantine":
		return milter.RespAccept, m.Quarantine("virus")
	case "discard":
		return milter.RespDiscard, nil
	case "reject":
		return milter.RejectWithCodeAndReason(554, "5.7.0 a virus\nsecond line")
	}
	return milter.RespAccept, nil
}

func TestMilter(t *testing.T) {
	w := newWorld(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	s := milter.NewServer(milter.WithMilter(func() milter.Milter { return new(scripted) }), milter.WithActions(milter.AllClientSupportedActionMasks))
	go s.Serve(l)
	defer s.Close()
	j := w.judge(func(c *Config) { c.Milters, c.OnFailure = []string{l.Addr().String()}, Defer })
	for from, action := range map[string]Action{"early": Defer, "flag": Junk, "quarantine": Junk, "discard": Junk, "picky": Refuse} {
		w.expect(from, j, letter(from, proven, w.bo), Outcome{action, ByMilter})
	}
	w.expect("one recipient refused", j, letter("picky", proven, w.bo, w.anna), Outcome{Junk, ByMilter}, ByMilter, "")
	if v := w.expect("reject", j, letter("reject", proven, w.bo), Outcome{Refuse, ByMilter}); v.Text != "a virus" {
		t.Errorf("the reply is %q", v.Text)
	}
	if v := w.expect("subject", j, letter("subject", proven, w.bo), Outcome{}); v.Fields != nil {
		t.Errorf("added %q", v.Fields)
	}
	want := "X-Seen: 0123456789ab\r\n\t" + `[192.0.2.1] tcp4 2525 192.0.2.1 From="Somebody <echo>" Subject="one\n two" "text\r\n"` + "\r\n"
	if v := w.expect("echo", j, letter("echo", proven, w.bo), Outcome{}); string(v.Fields) != want {
		t.Errorf("added %q", v.Fields)
	}
	m := letter("flag", proven, w.bo)
	m.Raw = []byte("Subject: no body\r\n")
	w.expect("no body", j, m, Outcome{Junk, ByMilter})

	for _, c := range [][2]string{{"echo", "thief@example.org"}, {"picky", "anna@example.org"}} {
		m = letter(c[0], proven, w.bo, w.anna)
		m.User = c[1]
		w.expect("submitted by "+m.User, j, m, Outcome{Refuse, ByMilter})
	}
}

// Nothing that a filter says may break the reply or the header.
func FuzzFilterAnswers(f *testing.F) {
	f.Add("X-A", "one\n two")
	f.Add("X-A", "one\r\n\r\nbody")
	f.Add("X-A", "one\nFrom: x")
	f.Add("", `{"action":"reject","messages":{"smtp_message":"a\nb"}}`)
	f.Fuzz(func(t *testing.T, name, value string) {
		if found, _ := parseScan([]byte(value)); strings.ContainsAny(found.text, "\r\n@") {
			t.Fatalf("the reply is %q", found.text)
		}
		var found finding
		found.handleField(name, value, true)
		for field := range message.Fields(found.fields) {
			if string(field.Name) != name || len(field.Raw) != len(found.fields) {
				t.Fatalf("added %q", found.fields)
			}
		}
	})
}
