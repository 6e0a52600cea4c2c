package rowseal

import (
	"bytes"
	"encoding/hex"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

func newKeys(t testing.TB, id uint64) Keys {
	a, err := keyring.NewAccount(id)
	testkit.NoError(t, err)
	return Keys{a}
}

func TestValuesAreBound(t *testing.T) {
	k, other := newKeys(t, 7), newKeys(t, 8)
	name, second := k.SealName("Sent"), k.SealName("Spam")
	if got, err := k.OpenName(name.Hash, name.Sealed); err != nil || got != "Sent" {
		t.Fatalf("%q, %v", got, err)
	}
	word := k.SealKeyword("$Forwarded")
	if got, err := k.OpenKeyword(word.Hash, word.Sealed); err != nil || got != "$Forwarded" {
		t.Fatalf("%q, %v", got, err)
	}
	if word.Hash != k.KeywordHash("$forwarded") || word.Hash == k.KeywordHash("$forwarde") {
		t.Error("keywords are matched by other than ASCII case")
	}
	if k.NameHash("a") == k.NameHash("A") || k.NameHash("a") == other.NameHash("a") {
		t.Error("hashes of names meet")
	}
	for what, open := range map[string]func() (string, error){
		"a name under another's hash": func() (string, error) { return k.OpenName(second.Hash, name.Sealed) },
		"a name of another account":   func() (string, error) { return other.OpenName(name.Hash, name.Sealed) },
		"a keyword as a name":         func() (string, error) { return k.OpenName(word.Hash, word.Sealed) },
		"an address as a keyword":     func() (string, error) { return k.OpenKeyword(name.Hash, k.SealAddress(name.Hash, "a@b").Sealed) },
		"a verifier of another credential": func() (string, error) {
			return k.OpenVerifier([]byte("0123456789abcdef"), k.SealVerifier([16]byte{1}, "x"))
		},
	} {
		if got, err := open(); !errors.Is(err, mailstore.ErrDamaged) {
			t.Errorf("%s opens: %q, %v", what, got, err)
		}
	}
}

func TestSummary(t *testing.T) {
	k := newKeys(t, 7)
	id := mailstore.ContentID{1, 2, 3}
	for _, tc := range []struct{ prefix, summary string }{
		{"", ""}, {"", "index"}, {"Return-Path: <a@b>\r\n", "index"}, {strings.Repeat("p", 300), ""},
	} {
		sealed := k.SealSummary(id, []byte(tc.prefix), []byte(tc.summary))
		o, err := k.OpenSummary([]byte("before"), id, sealed)
		if err != nil || string(o.Prefix) != tc.prefix || string(o.Summary) != tc.summary || !bytes.HasPrefix(o.Plain, []byte("before")) {
			t.Errorf("%q, %q: %q, %q, %v", tc.prefix, tc.summary, o.Prefix, o.Summary, err)
		}
		if bytes.Contains(sealed, []byte("index")) {
			t.Error("the summary is not sealed")
		}
		if _, err := k.OpenSummary(nil, mailstore.ContentID{9}, sealed); !errors.Is(err, mailstore.ErrDamaged) {
			t.Errorf("opens under another id: %v", err)
		}
	}
}

// What a recipient and a message of ordinary mail bring.
var goldenPrefix, goldenSummary = []byte("Return-Path: <anna@example.org>\r\nDelivered-To: bo@example.com\r\n"),
	[]byte("\x01\x00\xa5-\xa1\x17'\x00\x01Mon, 05 Jan 2026 08:00:13 +0100\x03Anna Berg <anna.berg@example.org>\x06\"Bo\" <bo@example.com>")

// The plaintext of a summary is stored: its bytes are pinned.
func TestSummaryGolden(t *testing.T) {
	k := newKeys(t, 7)
	id := mailstore.ContentID{1}
	sealed := k.SealSummary(id, []byte("Return-Path: <>\r\n"), []byte{0xca, 0xfe})
	plain, err := k.Account.Open(nil, keyring.KindSummary, id[:], sealed)
	if want := "\x01\x11Return-Path: <>\r\n\xca\xfe"; err != nil || string(plain) != want {
		t.Errorf("got %q, %v, want %q", plain, err, want)
	}
}

func FuzzDecodeSummary(f *testing.F) {
	f.Add([]byte{1, 0})
	f.Add([]byte{1, 2, 'a', 'b', 'c'})
	f.Add([]byte{1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1})
	f.Add([]byte{2})
	f.Add([]byte{9, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		o, err := decodeSummary(nil, b)
		if err != nil {
			return
		}
		if len(o.Plain) > len(b) || len(o.Prefix)+len(o.Summary) > len(o.Plain) {
			t.Fatalf("%d bytes, %d and %d", len(o.Plain), len(o.Prefix), len(o.Summary))
		}
	})
}

func BenchmarkSummary(b *testing.B) {
	k := newKeys(b, 7)
	id := mailstore.ContentID{1}
	sealed := k.SealSummary(id, goldenPrefix, goldenSummary)
	b.Run("open", func(b *testing.B) {
		var buf []byte
		b.ReportAllocs()
		for b.Loop() {
			o, err := k.OpenSummary(buf[:0], id, sealed)
			testkit.NoError(b, err)
			buf = o.Plain
		}
	})
	b.Run("seal", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			k.SealSummary(id, goldenPrefix, goldenSummary)
		}
	})
}

// Identifiers are matched by a hash of these bytes and rest sealed: frozen.
func TestIdentifier(t *testing.T) {
	if got := hex.EncodeToString(aclIdentifier(0x0102030405060708)); got != "010102030405060708" {
		t.Error(got)
	}
	k, other := newKeys(t, 1), newKeys(t, 2)
	s := k.SealIdentifier(77)
	if id, err := k.OpenIdentifier(s.Hash, s.Sealed); err != nil || id != 77 {
		t.Error(id, err)
	}
	if s.Hash != k.IdentifierHash(77) || s.Hash == k.IdentifierHash(78) || s.Hash == other.IdentifierHash(77) {
		t.Error("hashes")
	}
	if _, err := k.OpenIdentifier(k.IdentifierHash(78), s.Sealed); !errors.Is(err, mailstore.ErrDamaged) {
		t.Error(err)
	}
}

// The plaintext of a sealed annotation is frozen.
func TestMetadataGolden(t *testing.T) {
	path := filepath.Join("testdata", "metadata.golden")
	b := append([]byte{metadataVersion, 15}, "/shared/commentsome\x00value"...)
	text := testkit.ReadGolden(t, path, hex.EncodeToString(b)+"\n")
	want, err := hex.DecodeString(strings.TrimSpace(text))
	if err != nil || !bytes.Equal(b, want) {
		t.Fatalf("%x, %v", want, err)
	}
	name, value, err := cutMetadata(want)
	if name != "/shared/comment" || string(value) != "some\x00value" || err != nil {
		t.Errorf("%q %q %v", name, value, err)
	}
	for _, bad := range [][]byte{nil, {2, 0}, {1}, {1, 0x80}, {1, 5, 'x'}, {1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1}} {
		if _, _, err := cutMetadata(bad); !errors.Is(err, mailstore.ErrDamaged) {
			t.Errorf("%x: %v", bad, err)
		}
	}
}

func FuzzMetadata(f *testing.F) {
	f.Add([]byte{1, 2, 'a', 'b', 'c'})
	f.Fuzz(func(t *testing.T, b []byte) {
		name, value, err := cutMetadata(b)
		if err == nil && len(name)+len(value) > len(b)-2 {
			t.Fatal(len(name), len(value), len(b))
		}
	})
}
