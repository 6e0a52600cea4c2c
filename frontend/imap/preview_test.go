package imap

import (
	"testing"

	"altmail.se/altmail/mailstore/storetest"
)

// TestPreviewNotHere: a lazy preview does not wait for another node.
func TestPreviewNotHere(t *testing.T) {
	var store storetest.Away
	k := newKitWith(t, storetest.Options{Bodies: store.Wrap}, nil)
	k.deliver("INBOX", "Subject: x\r\n\r\nHello\r\n")
	c := k.login("alice")
	c.ok("SELECT INBOX")
	expect := func(cmd, want string) {
		t.Helper()
		if got := c.ok(cmd); len(got) != 1 || got[0] != want {
			t.Errorf("%s: %q, want %q", cmd, got, want)
		}
	}
	expect("FETCH 1 (PREVIEW (LAZY))", `* 1 FETCH (PREVIEW "Hello")`)
	store.Set(true)
	expect("FETCH 1 (UID PREVIEW (LAZY))", `* 1 FETCH (UID 1 PREVIEW NIL)`)
	if n := store.Asked(); n != 0 {
		t.Errorf("another node was asked %d times", n)
	}
	expect("FETCH 1 (PREVIEW)", `* 1 FETCH (PREVIEW "Hello")`)
	if n := store.Asked(); n != 1 {
		t.Errorf("another node was asked %d times", n)
	}
}

func BenchmarkPreview10k(b *testing.B) {
	_, c := filled(b, 10000)
	for b.Loop() {
		c.send("t FETCH 1:* (PREVIEW)\r\n")
		c.drain("t")
	}
}
