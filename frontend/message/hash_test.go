package message

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"strings"
	"testing"
	"testing/iotest"

	"altmail.se/altmail/cluster/testkit"
)

func hashText(t *testing.T, text string) [32]byte {
	t.Helper()
	sum, err := HashRelaxed(strings.NewReader(text))
	testkit.NoError(t, err)
	return sum
}

// The command and the node may be of different versions, so the hash is frozen.
func TestHashRelaxed(t *testing.T) {
	want := sha256.Sum256([]byte("\nA: b\nFrom c\n> d\x80"))
	for text, same := range map[string]bool{
		"A: b\r\n\r\nFrom c\r\n> d\x00\r\n": true,
		"A: b\n\n>>From c\n> d\x80":         true,
		"A: b\r\r\n\nFrom c\n> d\x00\n\n":   true,
		"A: b\n\nFrom c\n d\x00\n":          false,
		"A: b\n\nFrom c> d\x00\n":           false,
		"A: b\n\nFrom c\n> d\n":             false,
	} {
		if (hashText(t, text) == want) != same {
			t.Errorf("%q: equal is not %v", text, same)
		}
	}
	// A line may end anywhere around the end of the buffer.
	for n := 64<<10 - 3; n < 64<<10+3; n++ {
		line := strings.Repeat("x", n)
		for _, text := range []string{line + "\ny", line + "\r\ny\r\n"} {
			if hashText(t, text) != sha256.Sum256([]byte("\n"+line+"\ny")) {
				t.Errorf("a line of %d bytes has another hash in a text of %d", n, len(text))
			}
		}
	}
	for _, text := range []string{"a\n", "a\nb"} {
		if _, err := HashRelaxed(iotest.TimeoutReader(strings.NewReader(text))); !errors.Is(err, iotest.ErrTimeout) {
			t.Errorf("an error after %q: %v", text, err)
		}
	}
}

func FuzzHashRelaxed(f *testing.F) {
	f.Add([]byte("A: b\n\n>From c\r\n\x00"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if wire := bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n")); hashText(t, string(text)) != hashText(t, string(wire)+"\r\n") {
			t.Error("the line ends change the hash")
		}
	})
}
