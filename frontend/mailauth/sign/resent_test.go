package sign

import (
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func TestListAndResentFieldsAreSigned(t *testing.T) {
	k, _, p := newKeys(t)
	const rest = "From: a@" + domain + "\r\n\r\ntext\r\n"
	var all string
	for _, name := range signedIfPresent {
		raw := string(signedMessage(t, k, name+": <old>\r\n"+rest))
		if valid(t, p, []byte(raw)) != 2 || valid(t, p, []byte(strings.Replace(raw, "<old>", "<new>", 1))) != 0 {
			t.Errorf("%s is not signed", name)
		}
		all += name + ": x\r\n"
	}
	if valid(t, p, append([]byte(all), signedMessage(t, k, rest)...)) != 2 {
		t.Error("a mailing list cannot add its fields")
	}
	for _, name := range signed {
		all += name + ": a@" + domain + "\r\n"
	}
	signedMessage(t, k, strings.Repeat(all, 5)+rest) // h= fits on a line
}

func TestResentMessageKeepsItsSignature(t *testing.T) {
	k, _, p := newKeys(t)
	original := []byte("From: Åsa <a@example.net>\r\nSubject: räkning\r\nDate: x\r\nMessage-ID: <1@x>\r\n\r\ntext\r\n")
	fields, err := k.Sign(domain, original)
	testkit.NoError(t, err)
	o := options
	o.KeepSigned = true
	out, facts, err := Prepare(slices.Concat([]byte("Resent-To: b@räk.example\r\n"), fields, original), o)
	if err != nil || facts.UTF8 || !facts.EightBit || valid(t, p, out) != 2 || strings.Contains(string(out), "räk.example") {
		t.Errorf("%+v, %v:\n%s", facts, err, out)
	}
}

func TestDomainsBecomeALabels(t *testing.T) {
	for _, field := range []string{
		"To: a@räk.example", `Cc: "Å, @räk" <a@RÄK.example>, b@räk.example (Örjan)`, "Reply-To: Vänner: a@räk.example,b@räk.example;",
		"Resent-Cc: a@räk.example <a@räk.example>", `Disposition-Notification-To: <"a b"@räk.example>`, "Message-ID: <1@räk.example>",
		"References: <1@räk.example> <2@räk.example>", "List-Id: Räkor <l.räk.example>", "Delivered-To: a@räk.example",
		"List-Unsubscribe: <mailto:u@räk.example?subject=x>, <https://räk.example/u>", "Received: by x (Östra) for <a@räk.example>; now",
	} {
		out, facts, err := Prepare([]byte(field+"\r\n\r\n"), options)
		if err != nil || facts.UTF8 || !strings.Contains(string(out), "xn--rk-via.example") {
			t.Errorf("%s: %v, %q", field, err, out)
		}
	}
}

// Forwarded mail is signed without Prepare. Its recipient must not be able to turn a line that
// no check took for a field into a signed one.
func TestMalformedLineIsNotSignedAsField(t *testing.T) {
	k, _, p := newKeys(t)
	for _, name := range []string{"From\f", "\vFrom", "From\u00a0"} {
		raw := "From: a@" + domain + "\r\n" + name + ": boss@" + domain + "\r\n\r\ntext\r\n"
		fields, err := k.Sign(domain, []byte(raw))
		testkit.NoError(t, err)
		if valid(t, p, append(fields, strings.Replace(raw, name, "From", 1)...)) != 0 {
			t.Errorf("%q is signed as From", name)
		}
		if valid(t, p, append(fields, strings.Replace(raw, name, "X", 1)...)) != 2 {
			t.Errorf("the real From is not signed beside %q", name)
		}
	}
}
