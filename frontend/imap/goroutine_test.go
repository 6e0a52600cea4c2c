package imap

import (
	"errors"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/host/boundary"
)

func TestApart(t *testing.T) {
	want := errors.New("as it was")
	if err := runOnNewGoroutine(func() error { return want }); err != want {
		t.Error(err)
	}
	defer func() {
		c, ok := recover().(*boundary.Panic)
		if !ok || !strings.Contains(c.Stack, "failsHere") {
			t.Errorf("%+v", c)
		}
	}()
	_ = runOnNewGoroutine(failsHere)
	t.Error("a panic is lost")
}

func failsHere() error { panic("here") }
