package main

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cmd/altmail/exit"
)

// TestCompareUsage checks that invalid arguments are reported before anything starts.
func TestCompareUsage(t *testing.T) {
	for _, c := range []struct {
		args string
		code int
		out  string
	}{
		{"--peers list", exit.Done, "dovecot-sdbox-zstd-crypt"},
		{"--works list", exit.Done, "deliver.text.c16\n"},
		{"--report", exit.Usage, "--resume"},
		{"--resume DIR --out DIR", exit.Usage, "--out"},
		{"--resume DIR", exit.Usage, "holds no comparison"},
		{"--out DIR --peers exim", exit.Usage, `"exim"`},
		{"--out DIR --works deliver.tex", exit.Usage, `"deliver.tex"`},
		{"--out DIR --rtt 1ms,2ms", exit.Usage, "or three"},
		{"--out DIR --client-rtt 1h", exit.Usage, "between 0 and"},
		{"--out DIR --rounds 0", exit.Usage, "0 rounds"},
	} {
		var out bytes.Buffer
		args := strings.Fields(strings.ReplaceAll("compare --bin /bin/sh "+c.args, "DIR", filepath.Join(t.TempDir(), "x")))
		if code := run(t.Context(), args, &out, &out); code != c.code || !strings.Contains(out.String(), c.out) {
			t.Errorf("%s: %d\n%s", c.args, code, out.String())
		}
	}
}

// TestCommandLine checks that a report shows its options but no local paths.
func TestCommandLine(t *testing.T) {
	args := strings.Fields("compare --peer-root /opt/a --rounds 5 --out=/b --scratch /c --works read --write-results d.md --full")
	if got, want := commandLine(args), "altmail-bench compare --rounds 5 --works read --full"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}
