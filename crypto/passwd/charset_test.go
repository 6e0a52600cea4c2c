package passwd

import (
	"crypto/sha256"
	"errors"
	"strings"
	"testing"
	"unicode/utf8"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"

	"altmail.se/altmail/cluster/testkit"
)

// These constants are one password.
const (
	composed   = "Blåbärssoppa-för-5€"
	decomposed = "Bla\u030aba\u0308rssoppa-fo\u0308r-5€"
	legacy     = "Bl\xe5b\xe4rssoppa-f\xf6r-5\x80"
)

func TestPasswordInAnySpelling(t *testing.T) {
	spellings := []string{composed, decomposed, legacy}
	for _, set := range spellings {
		v, err := NewVerifier([]byte(set))
		testkit.NoError(t, err)
		want, _ := v.ClientKey([]byte(composed))
		for _, sent := range spellings {
			if key, ok := v.ClientKey([]byte(sent)); !ok || key != want {
				t.Errorf("set as %+q, sent as %+q: refused, or another key", set, sent)
			}
		}
		for _, wrong := range []string{"Blabarssoppa-for-5€", strings.Replace(legacy, "\xe5", "\xe4", 1), legacy + "\x81"} {
			if v.Check([]byte(wrong)) {
				t.Errorf("set as %+q: %+q is taken", set, wrong)
			}
		}
	}
}

// hashElsewhere returns the records that other systems make of exactly these bytes.
func hashElsewhere(t *testing.T, pw string) []Checker {
	salt := []byte("saltsaltsaltsalt")
	blowfish, err := bcrypt.GenerateFromPassword([]byte(pw), bcrypt.MinCost)
	testkit.NoError(t, err)
	foreign, err := ParseDovecot(string(blowfish), "")
	testkit.NoError(t, err)
	client, server, err := scramKeys(pw, salt, minIterations)
	testkit.NoError(t, err)
	return []Checker{
		foreign,
		&Argon2id{time: 1, memory: 8, threads: 1, salt: salt, hash: argon2.IDKey([]byte(pw), salt, 1, 8, 1, 32)},
		&Verifier{salt: salt, iterations: minIterations, stored: sha256.Sum256(client[:]), server: server},
	}
}

func TestImportedHashInEitherCharset(t *testing.T) {
	for _, hashed := range []string{composed, legacy} {
		for _, c := range hashElsewhere(t, hashed) {
			if !c.Check([]byte(composed)) || !c.Check([]byte(legacy)) || c.Check([]byte(legacy+"x")) {
				t.Errorf("%T of %+q gives a wrong answer", c, hashed)
			}
		}
	}
}

func TestStrengthCountsCharacters(t *testing.T) {
	for _, weak := range []string{"l\xf6senord2024", "lo\u0308senord2024", "xa\u030aqo\u0308za\u0308wk"} {
		if err := CheckStrength([]byte(weak), "bo@example.se"); !errors.Is(err, ErrWeak) {
			t.Errorf("%+q: %v", weak, err)
		}
	}
}

func FuzzListSpellings(f *testing.F) {
	for _, pw := range []string{"ascii", composed, decomposed, legacy, "Ã¥", "\x81", "a\xa0b"} {
		f.Add([]byte(pw))
	}
	f.Fuzz(func(t *testing.T, pw []byte) {
		spellings := listSpellings(pw)
		if (len(spellings) == 0) != (Usable(pw) != nil) || len(spellings) > 2 {
			t.Fatalf("%+q has the spellings %+q", pw, spellings)
		}
		if len(spellings) == 0 {
			return
		}
		isASCII := utf8.Valid(pw) && utf8.RuneCount(pw) == len(pw)
		if !utf8.Valid(spellings[0]) || (isASCII && len(spellings) != 1) {
			t.Errorf("%+q has the spellings %+q", pw, spellings)
		}
	})
}
