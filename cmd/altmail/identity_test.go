package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"filippo.io/age"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/exit"
)

// paperKey is an identity that protects nothing.
const paperKey = "AGE-SECRET-KEY-1XY5U4AS3JH9QYD705HUT99PVYEEL70PSH56DY5RXQTE62PXZY5UQVS9CC5"

func readTypedIdentities(ctx context.Context, text string) ([]age.Identity, error) {
	flag := identityFlag{Identity: "-"}
	return flag.readIdentities(&env{ctx: ctx, stdin: strings.NewReader(text)})
}

func TestIdentityTypedFromPaper(t *testing.T) {
	hybrid, err := age.GenerateHybridIdentity()
	testkit.NoError(t, err)
	both := paperKey + " " + hybrid.String()
	for _, c := range []struct{ name, text, want string }{
		{"as age-keygen writes it", "# public key: age1\n" + paperKey + "\n", paperKey},
		{"lower case", strings.ToLower(paperKey), paperKey},
		{"spaces around it", "  # from paper\r\n\t" + paperKey + " \r\n", paperKey},
		{"in groups", paperKey[:20] + " " + paperKey[20:24] + "\u00a0" + paperKey[24:], paperKey},
		{"on two lines", paperKey[:40] + "\n" + paperKey[40:], paperKey},
		{"after a byte order mark", "\ufeff# from paper\n" + paperKey, paperKey},
		{"two keys", paperKey + "\n" + hybrid.String(), both},
	} {
		ids, err := readTypedIdentities(t.Context(), c.text)
		if err != nil || fmt.Sprint(ids) != "["+c.want+"]" {
			t.Errorf("%s: %v, %v", c.name, ids, err)
		}
	}
}

func TestWrongIdentityIsExplained(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{paperKey[:30] + "O" + paperKey[31:], "typing error"},
		{paperKey[:30] + paperKey[31:], "typing error"},
		{paperKey[:30] + paperKey[31:32] + paperKey[30:31] + paperKey[32:], "typing error"},
		{paperKey + "\n" + paperKey[:70], "key 2 has a typing error"},
		{paperKey[16:], "begins with AGE-SECRET-KEY-"},
		{"# only a comment\n", "begins with AGE-SECRET-KEY-"},
		{"age1krjdv0y4yys6ek8ncmgmpp0dcyq345ltxk4kdusfmtgmy7jvk4asjdwp3r\n", "public key"},
		{"age-encryption.org/v1\n-> scrypt", "age --decrypt"},
		{"-----BEGIN AGE ENCRYPTED FILE-----\nYWdl\n", "age --decrypt"},
	} {
		_, err := readTypedIdentities(t.Context(), c.text)
		if exit.Code(err) != exit.Data || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: %v, want %q", c.text, err, c.want)
		} else if strings.Contains(err.Error(), paperKey[40:50]) {
			t.Errorf("the error quotes the key: %v", err)
		}
	}
}

func TestInterruptWhileIdentityIsTyped(t *testing.T) {
	terminal, keyboard := io.Pipe()
	defer keyboard.Close()
	ctx, interrupt := context.WithCancel(t.Context())
	interrupt()
	flag := identityFlag{Identity: "-"}
	_, err := flag.readIdentities(&env{ctx: ctx, stdin: terminal})
	if !errors.Is(err, context.Canceled) || exit.Code(err) != exit.TryAgain {
		t.Errorf("after the interrupt: %v", err)
	}
}

// FuzzIdentity checks that a file which age accepts gives the same identities here.
func FuzzIdentity(f *testing.F) {
	f.Add("# comment\n" + paperKey + "\r\n\n" + paperKey)
	f.Add("age-secret-key-")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := readTypedIdentities(t.Context(), text)
		want, ageErr := age.ParseIdentities(strings.NewReader(text))
		if ageErr == nil && len(text) <= maxInput && fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	})
}
