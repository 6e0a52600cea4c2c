package maillog

import (
	"bufio"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
)

func TestAddresses(t *testing.T) {
	const hostile = "Anna@example.org\nremote=192.0.2.9"
	pseudonym := New(io.Discard, Pseudonymous, []byte("secret")).Pseudonym(strings.ToLower(hostile))
	if pseudonym == New(io.Discard, Pseudonymous, []byte("other")).Pseudonym(hostile) {
		t.Error("the pseudonym does not depend on the secret")
	}
	for mode, want := range map[Addresses]string{
		Plain:        ` to="Anna@example.org\nremote=192.0.2.9" account=00000000000000ff`,
		Pseudonymous: " to=" + pseudonym + " account=00000000000000ff",
		Off:          "",
	} {
		var out strings.Builder
		l := New(&out, mode, []byte("secret"))
		l.Line("mail delivered", Remote(&net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}), l.Address("to", hostile), l.Account(255))
		l.Flush()
		if _, got, _ := strings.Cut(out.String(), " "); got != `level=INFO msg="mail delivered" remote=192.0.2.1`+want+"\n" {
			t.Errorf("%s: %q", mode, got)
		}
	}
}

// A stalled reader blocks nobody. Each line is written, without a Flush, or counted.
func TestStalledWriter(t *testing.T) {
	r, w := io.Pipe()
	l := New(w, Off, nil)
	const size, lines = 32 << 10, 3 * maxPending / (32 << 10)
	for range lines {
		l.Line("event", slog.String("k", strings.Repeat("x", size)))
	}
	if l.Dropped() == 0 {
		t.Error("pending lines are not bounded")
	}
	in := bufio.NewScanner(r)
	for range lines - l.Dropped() {
		if !in.Scan() || len(in.Bytes()) < size {
			t.Fatalf("incomplete line: %v", in.Err())
		}
	}
}
