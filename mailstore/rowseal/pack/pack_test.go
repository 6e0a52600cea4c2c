package pack

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"math/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const ordinary = "\x42Return-Path: <anna.berg@example.org>\r\nDelivered-To: bo@example.com\r\n" +
	"\x01\x00\xa5-\xa1\x17'\x00\x9b\x03\x01\x1fMon, 05 Jan 2026 08:00:13 +0100\x03\x21Anna Berg <anna.berg@example.org>" +
	"\x06\x2a=?UTF-8?Q?Bo_Str=C3=B6m?= <bo@example.com>\x02\x0fRe: Some answer\n&<d97b5ebf65e4b45f.f0abb4c7@example.org>" +
	"\t%<a28d48ef491305e585f9f43b@example.com>\v%<a28d48ef491305e585f9f43b@example.com>" +
	"\r\x031.0\f\x19text/plain; charset=UTF-8\x0e\x048bitH\x00\xa1\x17\x84\x160\x01\x03\x01\a\v#"

func noise(seed int64, n int) string {
	b := make([]byte, n)
	rand.New(rand.NewSource(seed)).Read(b)
	return string(b)
}

var texts = map[string]string{
	"ordinary": ordinary,
	"letter":   strings.Repeat("a", 100),
	"fold":     "Some One Else <some.one.else@example.org>, SOME ONE ELSE <SOME.ONE.ELSE@EXAMPLE.ORG>",
	"all": func() string {
		b := make([]byte, 256)
		for i := range b {
			b[i] = byte(i)
		}
		return string(b) + string(b)
	}(),
	"far":       noise(1, 300) + strings.Repeat("word ", 1400) + noise(1, 300),
	"long-copy": noise(2, 1000) + noise(2, 1000),
	"max":       strings.Repeat("to: someone@example.org, ", Max)[:Max],
	"phrases":   strings.Repeat(phraseText, 8)[:Max],
}

// TestFrozen: what this model packed opens with no other.
func TestFrozen(t *testing.T) {
	const want = "45129ec799088e4e8c25b0c2de7b468e8f2d305f1921ea95d3315219258f3e65"
	h := sha256.New()
	h.Write([]byte(phraseText))
	h.Write(lengthData)
	if got := hex.EncodeToString(h.Sum(nil)); got != want {
		t.Fatalf("the model has changed to %s: summaries would not open", got)
	}
}

// golden returns one of texts as the encoder, which no longer exists, packed it.
func golden(t testing.TB, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("testdata", name+".hex"))
	if err != nil {
		t.Fatal(err)
	}
	packed, err := hex.DecodeString(strings.TrimSpace(string(b)))
	if err != nil {
		t.Fatal(err)
	}
	return packed
}

// Packed data must unpack forever.
func TestGolden(t *testing.T) {
	for name, text := range texts {
		got, err := Unpack([]byte("and"), golden(t, name))
		if err != nil || string(got) != "and"+text {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

func TestDamaged(t *testing.T) {
	packed := golden(t, "ordinary")
	huge := binary.AppendUvarint(nil, Max+1)
	for name, b := range map[string][]byte{
		"empty": nil, "too long": append(huge, packed[2:]...), "endless": bytes.Repeat([]byte{0xff}, 12),
		"cut": packed[:len(packed)-1], "more": append(bytes.Clone(packed), 0), "no bits": packed[:2],
	} {
		if got, err := Unpack([]byte("and"), b); !errors.Is(err, ErrDamaged) || string(got) != "and" {
			t.Errorf("%s: %d bytes, %v", name, len(got), err)
		}
	}
	// A copy from before the start of the text.
	m := theModel()
	isCopy := func(e uint16) bool { return e>>4 == symCopy }
	isNearest := func(e uint16) bool { return e != 0 && e>>4 == 0 }
	table := m.table[clsFirst<<maxBits:]
	code, dist := slices.IndexFunc(table, isCopy), slices.IndexFunc(m.distTable[:], isNearest)
	bits, have := uint64(code|dist<<(table[code]&15)), table[code]&15+m.distTable[dist]&15
	b := append([]byte{byte(lenBase[0])}, binary.LittleEndian.AppendUint64(nil, bits)[:(have+7)/8]...)
	if _, err := Unpack(nil, b); !errors.Is(err, ErrDamaged) {
		t.Errorf("a copy from before the text: %v", err)
	}
}

// The slots of lengths and of distances leave no gaps.
func TestSlots(t *testing.T) {
	next := 1
	for slot := range distSlots {
		base, extra := distBase(slot)
		if base != next {
			t.Fatalf("distance slot %d begins at %d, not %d", slot, base, next)
		}
		next += 1 << extra
	}
	if next != Max+1 {
		t.Errorf("distances end at %d", next)
	}
	for s := 1; s < slots; s++ {
		if lenBase[s] != lenBase[s-1]+1<<lenExtra[s-1] {
			t.Errorf("length slot %d begins at %d", s, lenBase[s])
		}
	}
}

// Every symbol of every context has its share of the table.
func TestCodes(t *testing.T) {
	m := theModel()
	n := symPhrase + len(m.phrases)
	for c := range contexts {
		count := map[uint16]int{}
		for _, e := range m.table[c<<maxBits : (c+1)<<maxBits] {
			count[e]++
		}
		for s, l := range lengthData[c*n : (c+1)*n] {
			if got := count[uint16(s)<<4|uint16(l)]; l != 0 && got != 1<<(maxBits-l) {
				t.Fatalf("context %d, symbol %d of %d bits has %d entries", c, s, l, got)
			}
		}
	}
	for _, bad := range [][]uint8{{1, 1, 1}, {maxBits + 1}, {1, 2, 2, 2}} {
		if err := fillTable(make([]uint16, 1<<maxBits), bad); err == nil {
			t.Errorf("%v is a code", bad)
		}
	}
}

func FuzzUnpack(f *testing.F) {
	for name := range texts {
		f.Add(golden(f, name))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := Unpack(nil, b)
		if err != nil {
			if len(got) > 0 || !errors.Is(err, ErrDamaged) {
				t.Fatalf("%d bytes, %v", len(got), err)
			}
			return
		}
		if len(got) > Max {
			t.Fatalf("%d bytes", len(got))
		}
	})
}
