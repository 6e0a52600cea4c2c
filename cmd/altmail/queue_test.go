package main

import "testing"

func TestPrintable(t *testing.T) {
	const in, want = "550 'Empfänger'\t\x1b[2J\u009b\u202e\r\n", `550 'Empfänger'\t\x1b[2J\u009b\u202e\r\n`
	if got := escapeControls(in); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
