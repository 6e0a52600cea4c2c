package passwd

import (
	"bytes"
	"regexp"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func TestCode(t *testing.T) {
	shape := regexp.MustCompile(`^([a-z2-7]{4}-){7}[a-z2-7]{4}$`)
	seen := map[string]bool{}
	for range 100 {
		code, secret, err := NewCode()
		testkit.NoError(t, err)
		if !shape.MatchString(code) || seen[code] {
			t.Fatalf("code %q", code)
		}
		seen[code] = true
		typed := strings.NewReplacer("-", " ", "o", "0", "i", "1", "b", "8").Replace(code)
		for _, c := range []string{code, strings.ToUpper(code), typed, " " + code} {
			if got, ok := ParseCode(c); !ok || !bytes.Equal(got, secret) {
				t.Errorf("%q: %x, %t", c, got, ok)
			}
		}
		for _, c := range []string{"", code[1:], code + "a", strings.Replace(code, "-", "_", 1), "secret"} {
			if _, ok := ParseCode(c); ok {
				t.Errorf("%q is taken", c)
			}
		}
	}
}
