package importjob

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
)

func TestOnlyPublicAddresses(t *testing.T) {
	var answer []netip.Addr
	d := Dialer{
		Resolve: func(context.Context, string) ([]netip.Addr, bool, error) { return answer, false, nil },
		ListOwn: func(context.Context) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("203.0.113.1")}, nil
		},
	}
	public := netip.MustParseAddr("203.0.113.9")
	for text := range strings.FieldsSeq(`127.0.0.2 ::1 0.0.0.0 :: 10.0.0.1 192.168.1.1 169.254.169.254 100.64.0.1 224.0.0.1
		fd00::1 fe80::1 ::ffff:10.0.0.1 ::ffff:100.64.0.1 64:ff9b::10.0.0.1 64:ff9b:1::1 2002:a00:1::1
		203.0.113.1 ::ffff:203.0.113.1 64:ff9b::203.0.113.1`) {
		answer = []netip.Addr{netip.MustParseAddr(text), public}
		if chosen, err := d.chooseAddresses(t.Context(), oldHost); len(chosen) != 1 || chosen[0] != public {
			t.Fatalf("of %v, %v are chosen: %v", answer, chosen, err)
		}
		answer = answer[:1] // the name now leads only there
		for _, server := range []string{oldHost, text} {
			if _, err := d.DialContext(t.Context(), "tcp", server); !errors.Is(err, errForbidden) {
				t.Errorf("%s at %s: %v", server, text, err)
			}
		}
	}
	d.LoopbackOnly = true
	if d.mayDial(public, nil) || d.mayDial(netip.MustParseAddr("127.0.0.1"), nil) {
		t.Error("a demo may dial the Internet or its own address")
	}
}

func FuzzParseServer(f *testing.F) {
	for _, seed := range []string{"IMAP.example.com", "a.se:143", "a.se:25", "a.se:imaps", "[::1]:993", "fe80::1%lo", "a b.se", "å.se", ""} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, server string) {
		host, port, err := parseServer(server)
		if err != nil {
			return
		}
		again, _, err := parseServer(net.JoinHostPort(host, port))
		if err != nil || again != host || (port != "993" && port != "143") || strings.ContainsAny(host, " %/<\r\n") {
			t.Errorf("%q gives %q and %q, then %q: %v", server, host, port, again, err)
		}
	})
}

func TestFailuresBeforeLoginLookAlike(t *testing.T) {
	for name, server := range map[string]string{"closed port": oldHost, "certificate": "other.example.com", "no STARTTLS": oldHost + ":143"} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			var dials atomic.Int32
			w.cfg.Dial = func(ctx context.Context, network, server string) (net.Conn, error) {
				dials.Add(1)
				if name == "closed port" {
					return nil, errors.New("connection refused")
				}
				return w.old.dial(ctx, network, server)
			}
			w.old.replaceAnswer("STARTTLS", "", "NO never")
			testkit.NoError(t, w.StartImport(t.Context(), w.id, Request{Server: server, User: "anna", Password: oldPassword}))
			w.awaitState(Failed, ReasonUnreachable)
			if dials.Load() != 1 || w.old.countCommands("LOGIN") != 0 {
				t.Errorf("%d connections had the commands %q", dials.Load(), w.old.commands)
			}
		})
	}
}

func TestStartTLS(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("INBOX", "a")
	testkit.NoError(t, w.StartImport(t.Context(), w.id, Request{Server: oldHost + ":143", User: "anna", Password: oldPassword}))
	w.expectFinish(1, 0, 0)
	if w.old.commands[0] != "STARTTLS" {
		t.Errorf("the commands are %q", w.old.commands)
	}
}

func TestGuessesAreLimited(t *testing.T) {
	w := newWorld(t)
	for i := range startsInDay / 2 {
		testkit.NoError(t, w.StartImport(t.Context(), w.id, Request{Server: oldHost, User: fmt.Sprint(i), Password: oldPassword + "!", Again: true}))
		w.awaitState(Failed, ReasonPassword)
		w.replaceRunner(w.cfg)
		w.start()
		testkit.NoError(t, w.CancelImport(t.Context(), w.id))
	}
	w.expectNotices(startsInDay/2, "refused the address or the password")
	err := w.StartImport(t.Context(), w.id, request)
	if logins := w.old.countCommands("LOGIN"); !errors.Is(err, mailstore.ErrLimit) || logins != startsInDay/2 {
		t.Fatalf("after %d logins, a further start gives %v", logins, err)
	}
	w.store.Advance(day)
	w.runImport(0, 0, 0)
}

// The server drops the connection at a command, and refuses all later logins.
func TestLoginAfterALostConnection(t *testing.T) {
	for _, c := range []struct {
		dropAt, answer string
		why            Reason
		logins         int
	}{
		{"LIST", "NO changed", ReasonPassword, 2},
		{"EXAMINE", "NO changed", ReasonPassword, 2},
		{"BODY.PEEK", "NO changed", ReasonPassword, 2},
		{"BODY.PEEK", "NO [UNAVAILABLE] later", ReasonInterrupted, 1 + maxAttempts},
	} {
		t.Run(c.dropAt, func(t *testing.T) {
			w := newWorld(t)
			w.old.capabilities = "SPECIAL-USE LIST-EXTENDED"
			w.old.addMail("INBOX", "a", "b")
			w.old.setHook(func(conn net.Conn, command string) string {
				if strings.Contains(command, c.dropAt) {
					conn.Close()
				}
				if w.old.countCommands("LOGIN") > 1 {
					return c.answer
				}
				return ""
			})
			w.start()
			w.awaitState(Failed, c.why)
			if logins := w.old.countCommands("LOGIN"); logins != c.logins {
				t.Errorf("there were %d logins, want %d", logins, c.logins)
			}
		})
	}
}

func TestEndlessAnswers(t *testing.T) {
	for name, c := range map[string]struct {
		command, first, repeated string
		why                      Reason
		endsByTraffic            bool
	}{
		"folders":  {"LIST", "", "* LIST () \"/\" f%d\r\n", ReasonTooLarge, false},
		"messages": {"1:*", "", "* 1 FETCH (UID %d FLAGS ())\r\n", ReasonTooLarge, false},
		"keywords": {"1:*", "", "* 1 FETCH (UID 1 FLAGS (%050000d))\r\n", ReasonTooLarge, false},
		"line":     {"LIST", "* LIST ", "%01000d", ReasonInterrupted, false},
		"literal":  {"BODY.PEEK", "* 1 FETCH (UID 1 BODY[] {999999999999999}\r\n", "%01000d", ReasonTooLarge, true},
		"chatter":  {"EXAMINE", "", "* OK %01000d\r\n", ReasonTooLarge, true},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.old.addMail("INBOX", "a")
			w.old.setHook(func(conn net.Conn, command string) string {
				if strings.Contains(command, c.command) {
					_, err := fmt.Fprint(conn, c.first)
					for i := 1; err == nil; i++ {
						_, err = fmt.Fprintf(conn, c.repeated, i)
					}
				}
				return ""
			})
			w.start()
			if c.endsByTraffic {
				testkit.NoError(t, w.changeRecord(t.Context(), w.id, func(r *record) error {
					r.Work.Received = maxTraffic - largest
					return nil
				}))
			}
			w.awaitState(Failed, c.why)
			if !w.memory.TryAcquire(w.cfg.Memory) {
				t.Error("the turn has kept memory")
			}
		})
	}
}

func TestLargeImportWaitsForMemory(t *testing.T) {
	w := newWorld(t)
	w.cfg.Memory = 4 * ownMemory
	w.cfg.MessageSize = func() int64 { return 2 * ownMemory }
	w.replaceRunner(w.cfg)
	testkit.NoError(t, w.memory.Acquire(t.Context(), w.cfg.Memory))
	w.old.addMail("INBOX", "small")
	w.runImport(1, 0, 0)
	w.old.addMail("Work", "large").messages[0].raw += strings.Repeat("x", ownMemory)
	w.start()
	w.stepUntil("the lack of memory", func() bool { return w.readRecord().Reason == ReasonBusy })
	w.memory.Release(w.cfg.Memory)
	w.expectFinish(1, 1, 0)
}

func TestSlowImportsBlockNobody(t *testing.T) {
	w := newWorld(t)
	w.old.setHook(func(_ net.Conn, command string) string {
		if strings.Contains(command, "slow") {
			<-t.Context().Done()
		}
		return ""
	})
	for i := range maxTurns {
		if i == maxTurns-1 {
			w.start()
			w.stepUntil("an import beside the slow ones", func() bool { return w.readRecord().State == Finished })
		}
		id := w.store.AddAccount(fmt.Sprintf("slow%d@example.org", i), "secret")
		testkit.NoError(t, w.StartImport(t.Context(), id, Request{Server: oldHost, User: "slow", Password: oldPassword}))
		w.stepUntil("a slow import", func() bool { return w.old.countCommands("slow") == i+1 })
	}
	w.start()
	w.stepUntil("a waiting import", func() bool { return w.ReadStats() == Stats{Working: maxTurns, Waiting: 1} })
	w.store.Advance(shortTurn)
	w.stepUntil("its turn", func() bool { return w.readRecord().State == Finished })
}

func TestImportYieldsToOtherUsers(t *testing.T) {
	w := newWorld(t)
	busy := fairshare.Machine{Cores: 1, CountRunnable: func() int { return 100 }}
	w.cfg.Fair = fairshare.New(busy, nil, w.cfg.Rules.Log)
	other := w.cfg.Fair.Join(w.id + 1)
	defer other.Leave()
	w.old.setHook(func(conn net.Conn, command string) string {
		for err := error(nil); err == nil && strings.HasPrefix(command, "LIST"); {
			_, err = fmt.Fprint(conn, "* X", strings.Repeat(" a", 20_000), "\r\n")
		}
		return ""
	})
	w.start()
	w.stepUntil("a delay of the import", func() bool {
		other.Work(t.Context(), 1)
		return w.cfg.Fair.Delayed() > 0
	})
}

func TestConditions(t *testing.T) {
	w := newWorld(t)
	hasCondition := func() bool { return len(w.ListConditions()) > 0 }
	group := w.store.Solo(w.open().Group())
	group.Before(func(cluster.Proposal) error { return errors.New("a bug") })
	w.start()
	w.stepUntil("the warning", func() bool { return hasCondition() && w.ListConditions()[0].Code == importsFailing.Code })
	group.Before(nil)
	w.expectFinish(0, 0, 0)

	for i := range unreachedToNote {
		if hasCondition() {
			t.Fatalf("after %d failures: %v", i, w.ListConditions())
		}
		w.id = w.store.AddAccount(fmt.Sprintf("user%d@example.org", i), "secret")
		testkit.NoError(t, w.StartImport(t.Context(), w.id, Request{Server: "other.example.com", User: "a", Password: "b"}))
		w.awaitState(Failed, ReasonUnreachable)
	}
	if !hasCondition() {
		t.Error("the failed connections are not noted")
	}
	w.runImport(0, 0, 0)
	if hasCondition() {
		t.Errorf("after a success: %v", w.ListConditions())
	}
}
