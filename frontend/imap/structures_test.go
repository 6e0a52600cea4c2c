package imap

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// A FETCH of many structures equals FETCH of single messages:
// for each item and encoding, after changes, and until the account is locked.
func TestStructuresInBatches(t *testing.T) {
	k := newKit(t, nil)
	c, utf8 := k.login("alice"), k.login("alice")
	utf8.ok("ENABLE UTF8=ACCEPT")
	n := 22
	cmd := "APPEND INBOX"
	for i := range n {
		raw := fmt.Sprintf("Content-Type: text/plain; name=\"å%d\"\r\n\r\n%s", i, strings.Repeat("x\r\n", i))
		cmd += fmt.Sprintf(" {%d+}\r\n%s", len(raw), raw)
	}
	c.ok(cmd)
	c.ok("SELECT INBOX")
	utf8.ok("SELECT INBOX")
	compare := func() {
		t.Helper()
		for _, c := range []*client{c, utf8} {
			c.ok("NOOP")
			for _, items := range []string{"BODYSTRUCTURE", "BODY", "(UID BODYSTRUCTURE FLAGS)", "(BODY BODYSTRUCTURE)", "(BODY ENVELOPE)"} {
				var want []string
				for i := range n {
					want = append(want, c.ok(fmt.Sprintf("FETCH %d %s", i+1, items))...)
				}
				if got := c.ok("FETCH 1:* " + items); !slices.Equal(got, want) {
					t.Fatalf("%s:\n got %q\nwant %q", items, got, want)
				}
			}
		}
	}
	compare()
	c.ok(`STORE 2 +FLAGS (\Deleted)`)
	compare()
	c.ok("EXPUNGE")
	n--
	compare()

	if _, _, err := k.stack.Commit.LockAccount(t.Context(), k.alice, []byte("secret")); err != nil {
		t.Fatal(err)
	}
	if lines, tagged := c.do("FETCH 1:* BODYSTRUCTURE"); len(lines) > 0 || !strings.HasPrefix(tagged, "NO [NOPERM]") {
		t.Errorf("locked: %q, %s", lines, tagged)
	}
}
