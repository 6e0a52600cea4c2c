package lookup_test

import (
	"testing"

	"altmail.se/altmail/mailstore/lookup"
)

// The directory stores hashes of skeletons, so they must not change.
func TestGoldenSkeletons(t *testing.T) {
	for local, want := range map[string]string{
		"Anna.Svensson+shop": "annasvensson", "p0st-ma5ter": "postrnaster", "Wi1d_": "vvlld", "r.n": "rn", "Åsa": "asa",
		"\u0430\uff44\u200bmin": "adrnln", "o'brien": "obrlen", "user10": "userlo", "名前": "名前", "*": "*",
	} {
		if got := lookup.FoldName(local); got != want {
			t.Errorf("%s: %s, want %s", local, got, want)
		}
	}
}
