package maildir

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

func TestAllScriptNamesComeBack(t *testing.T) {
	var want []mailstore.Script
	for _, name := range []string{"%2", ".", "../up", "A", "a", "a.sieve", strings.Repeat("å", 256)} {
		want = append(want, mailstore.Script{Name: name, Active: name == "../up", Text: []byte("# " + name)})
	}
	dir := t.TempDir()
	testkit.NoError(t, WriteScripts(dir, want))
	got, left, err := ReadScripts(dir)
	slices.SortFunc(got, func(a, b mailstore.Script) int { return strings.Compare(a.Name, b.Name) })
	if err != nil || len(left) > 0 || !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, %v, %v", got, left, err)
	}
}

func TestHostileScriptDirectory(t *testing.T) {
	outside, home, other := t.TempDir(), t.TempDir(), t.TempDir()
	in := func(name string) string { return filepath.Join(home, "sieve", name) }
	secret := filepath.Join(outside, "main.sieve")
	testkit.NoError(t, errors.Join(
		os.WriteFile(secret, []byte("secret"), 0o600), os.Mkdir(in(""), 0o700),
		os.WriteFile(in("main.sieve"), []byte("keep;"), 0o600), os.WriteFile(in("main.svbin"), nil, 0o600),
		os.WriteFile(in("big.sieve"), make([]byte, lookup.MaxScriptSize+1), 0o600), syscall.Mkfifo(in("pipe.sieve"), 0o600),
		os.Symlink(secret, in("link.sieve")), os.Symlink(secret, filepath.Join(home, activeLink)),
		os.Symlink(outside, filepath.Join(other, "sieve")), os.WriteFile(filepath.Join(other, activeLink), []byte("stop;"), 0o600),
	))
	for dir, want := range map[string]struct {
		script mailstore.Script
		left   int
	}{
		home:  {mailstore.Script{Name: "main", Active: true, Text: []byte("keep;")}, 3},
		other: {mailstore.Script{Name: originalScript, Active: true, Text: []byte("stop;")}, 1},
	} {
		got, left, err := ReadScripts(dir)
		if err != nil || len(left) != want.left || !reflect.DeepEqual(got, []mailstore.Script{want.script}) {
			t.Errorf("got %+v, %v, %v", got, left, err)
		}
	}
}
