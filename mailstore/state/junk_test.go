package state

import (
	"encoding/hex"
	"errors"
	"testing"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

func TestGoldenLesson(t *testing.T) {
	want := mailstore.Lesson{Number: 258, Account: 300, Content: mailstore.ContentID{1, 15: 2}, Junk: true}
	key, b := []byte{6: 1, 7: 2}, encodeLesson(nil, want)
	if got := hex.EncodeToString(b); got != "01ac020100000000000000000000000000000201" {
		t.Errorf("the row is %s", got)
	}
	if got, err := decodeLesson(key, b); got != want || err != nil {
		t.Errorf("decoded %+v, %v", got, err)
	}
	for n := range b {
		if _, err := decodeLesson(key, b[:n]); !errors.Is(err, machine.ErrCorrupt) {
			t.Errorf("cut to %d bytes: %v", n, err)
		}
	}
}
