package spool

import (
	"os"
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func TestKeywordsOfOldCyrus(t *testing.T) {
	if got := parseKeywords("1\n2\n3\nuser.anna\tid\nfoo $bar\nanna\tlrs\t\n"); !slices.Equal(got, []string{"foo", "$bar"}) {
		t.Errorf("%q", got)
	}
}

func FuzzMetadata(f *testing.F) {
	index, err := os.ReadFile("../testdata/cyrus/cyrus.index")
	testkit.NoError(f, err)
	f.Add(index, "\n\n\n%(U x U (a b))\n")
	f.Add(index[:len(index)-1], "unseen: 1-4294967295\nwork: 9-1 x\n 7 7\n")
	f.Fuzz(func(t *testing.T, index []byte, text string) {
		if x, err := parseIndex(index, parseKeywords(text)); err == nil && len(x.live)*minPart > len(index) {
			t.Errorf("%d messages", len(x.live))
		}
		files := make([]file, 1)
		files[0].UID = 7
		if err := parseSequences(text, files); len(files[0].Keywords) > maxSequences+1 {
			t.Errorf("%d keywords, %v", len(files[0].Keywords), err)
		}
	})
}
