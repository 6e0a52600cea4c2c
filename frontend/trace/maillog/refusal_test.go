package maillog

import (
	"bytes"
	"fmt"
	"net"
	"strings"
	"testing"
)

func TestRefusalsAreSummarized(t *testing.T) {
	var out bytes.Buffer
	l := New(&out, Off, nil)
	refuse := func(kind, format string, n int) {
		for i := range n {
			l.Refusal("login refused", kind, &net.TCPAddr{IP: net.ParseIP(fmt.Sprintf(format, i))})
		}
	}
	refuse("throttled", "2001:db8:1:%x::1", 5000)
	refuse("throttled", "2001:db9:%x::1", 5000)
	// Neither flood hides another kind, which fail2ban may need.
	refuse("wrong-password", "2001:db8:1:%x::2", 1)
	l.Flush()
	for text, want := range map[string]int{
		`msg="login refused" remote=2001:db8:1:`: linesPerNetwork + 1,
		`msg="login refused"`:                    linesPerKind + 1,
		`msg="refusals omitted" network=2001:db8:1::/48 event="login refused" kind=throttled count=4900`: 1,
		`msg="refusals omitted" network=all event="login refused" kind=throttled count=4100`:             1,
	} {
		if n := strings.Count(out.String(), text); n != want {
			t.Errorf("%d lines have %s, want %d", n, text, want)
		}
	}
}
