package imapwire

import "testing"

func TestTextFitsTheGrammar(t *testing.T) {
	for text, want := range map[string]string{"": "-", "\r\n": "-", "a\x00b": "ab", "blå\xff": "bl??"} {
		w := NewWriter(nil)
		w.Text(text)
		if got := string(w.Buf()); got != want+"\r\n" {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}
