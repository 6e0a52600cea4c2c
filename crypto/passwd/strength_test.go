package passwd

import (
	"errors"
	"strings"
	"testing"
)

func TestCheckStrength(t *testing.T) {
	const address = "anna.lindqvist@example.se"
	for _, pw := range []string{
		"password", "x7#kQ2!z", "password123", "Password1234!", "P@ssw0rd1234", "passwordpassword", "qwertyuiop", "12345678901",
		"0987654321", "Sommar2026!", "lösenord123", "iloveyou123", "abcdefghijkl", "abababababab", strings.Repeat("a", 200),
		"1q2w3e4r5t6y", "Welcome2026!", "basketball1", address, "Anna.Lindqvist1", "lindqvist1985", "letmein12345",
	} {
		if err := CheckStrength([]byte(pw), address); !errors.Is(err, ErrWeak) {
			t.Errorf("%.30s: %v", pw, err)
		}
	}
	for _, pw := range []string{"correct horse", "a long password", "x7#kQ2!zPm", "blå häst äter gröt", "hunter2hunter2", "another one", "a-long-password-7"} {
		if err := CheckStrength([]byte(pw), address); err != nil {
			t.Errorf("%s: %v", pw, err)
		}
	}
	if err := CheckStrength([]byte("with a\x00control character"), address); !errors.Is(err, ErrPassword) {
		t.Error(err)
	}
}

func FuzzCheckStrength(f *testing.F) {
	f.Add("Sommar2026!", "anna@example.se")
	f.Fuzz(func(t *testing.T, pw, address string) {
		if CheckStrength([]byte(pw), address) == nil && len(pw) < MinPassword {
			t.Error("a short password passes")
		}
		ParseAppPassword(pw)
	})
}
