package search

import (
	"bytes"
	"encoding/hex"
	"errors"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

// goldenKeys seal by adding a mark: what they seal is always the same.
type goldenKeys struct{}

func (goldenKeys) Seal(dst []byte, kind keyring.Kind, object, plain []byte) []byte {
	return append(append(append(append(dst, byte(kind)), object...), '|'), plain...)
}

func (goldenKeys) Open(dst []byte, kind keyring.Kind, object, sealed []byte) ([]byte, error) {
	head := append(append([]byte{byte(kind)}, object...), '|')
	if !bytes.HasPrefix(sealed, head) {
		return dst, keyring.ErrDamaged
	}
	return append(dst, sealed[len(head):]...), nil
}

func golden(t *testing.T, name string, got []byte) []byte {
	t.Helper()
	path := filepath.Join("testdata", name+".hex")
	var want []byte
	for line := range strings.Lines(testkit.ReadGolden(t, path, hex.Dump(got))) {
		if len(line) < 60 {
			continue
		}
		for _, f := range strings.Fields(line[10:58]) {
			want = append(want, testkit.Must(hex.DecodeString(f))...)
		}
	}
	return want
}

// goldenEnd is where the blocks of goldenFooter end.
const goldenEnd = 1227

func goldenFooter() *footer {
	f := &footer{
		text: 3, replaces: []uint64{1, 300},
		docs: []document{
			{id: mailstore.ContentID{1}, texts: [zones]span{{size: 5}, {size: 20}}},
			{id: mailstore.ContentID{1, 2}, texts: [zones]span{{off: 5}, {off: 20, size: 10}}},
			{id: mailstore.ContentID{1, 3}, texts: [zones]span{{off: 5}, {off: 30}}, unknown: true},
			{id: mailstore.ContentID{9}, texts: [zones]span{{off: 5, size: 1}, {block: 1, size: 9}}},
		},
	}
	f.blocks[zoneHeader] = [parts][]block{{{off: 100, sealed: 20, plain: 6}}, {}, {}, {}}
	f.blocks[zoneBody] = [parts][]block{
		partText:   {{off: 120, sealed: 50, plain: 30}, {off: 170, sealed: 7, plain: 9}},
		partWords:  {{off: 177, sealed: 1000, plain: 7000}},
		partPlaces: {{off: 1177, sealed: 20, plain: 4}},
		partFilter: {{off: 1197, sealed: 30, plain: filterRows / 8}},
	}
	return f
}

// goldenWordList returns the only block of words, of places and of the filter of a small vocabulary.
func goldenWordList(t testing.TB) (blocks [parts][]byte) {
	pace := &pacer{ctx: t.Context()}
	v := newVocabulary()
	v.addDocument([]byte("SUBJECT: BANANA BANANAS BANANA"), pace)
	v.addDocument([]byte("A BANANA "+strings.Repeat("X", 70)), pace)
	for range 298 {
		v.addDocument(nil, pace)
	}
	v.addDocument([]byte("BANANA SMO\u0308R"), pace)
	testkit.NoError(t, v.encodeBlocks(pace, func(p part, plain []byte) error {
		blocks[p] = append(blocks[p], plain...)
		return nil
	}))
	return blocks
}

// TestGoldenPlain: the plaintext of sealed blocks matches docs/formats/mailstore.md.
func TestGoldenPlain(t *testing.T) {
	list := goldenWordList(t)
	var key [keySize]byte
	var id [segmentIDSize]byte
	for i := range key {
		key[i] = byte(i)
	}
	copy(id[:], "segment id 16 b.")
	for name, got := range map[string][]byte{
		"foot": goldenFooter().encode(nil), "words": list[partWords],
		"places": list[partPlaces], "filter": list[partFilter],
		"head": appendHead(nil, &id, &key, goldenKeys{}), "trailer": appendTrailer(nil, 1000, 70000),
	} {
		if want := golden(t, name, got); !bytes.Equal(got, want) {
			t.Errorf("%s: %x, want %x", name, got, want)
		}
	}
	var f footer
	testkit.NoError(t, f.decode(goldenFooter().encode(nil), 100, goldenEnd))
	if !reflect.DeepEqual(&f, goldenFooter()) {
		t.Errorf("%+v", f)
	}
}

// goldenBuilder has three documents, one of which is too long.
func goldenBuilder() *builder {
	b := &builder{}
	for _, l := range []*letter{
		{id: mailstore.ContentID{2}, head: []string{"SUBJECT: BANANA", "FROM: A@B"}, body: []string{"THE QUICK BROWN FOX", "SMO\u0308RGA\u030aS"}},
		{id: mailstore.ContentID{1}, head: []string{"SUBJECT: FOX"}},
		{id: mailstore.ContentID{3}, long: true},
	} {
		if l.long {
			b.addUnknown(l.id)
			continue
		}
		text, body := l.text()
		off := len(b.text)
		b.text = append(b.text, text...)
		b.addDocument(l.id, off, body)
	}
	return b
}

func goldenSegment(t testing.TB, raw []byte) *segment {
	t.Helper()
	s, err := segmentOf(raw)
	testkit.NoError(t, err)
	return s
}

func segmentOf(raw []byte) (*segment, error) { return openOther(raw, 3) }

func goldenFile(t testing.TB) []byte {
	sd := &seeds{id: [16]byte{1}, key: [32]byte{2}}
	return testkit.Must(goldenBuilder().encodeSegment(goldenKeys{}, 3, nil, sd, &pacer{ctx: t.Context()}))
}

// searchSegment returns the documents that have a text.
func searchSegment(t testing.TB, s *segment, text string, inBody bool) (hits []int, err error) {
	r := newSegmentReader(s, &pacer{ctx: t.Context()})
	defer r.releaseBuffers()
	n := newNeedle([]byte(text), inBody)
	res, err := r.findResult(n)
	if err != nil {
		return nil, err
	}
	for doc := range s.footer.docs {
		found, err := r.hasNeedle(n, res, doc)
		if err != nil {
			return nil, err
		}
		if found {
			hits = append(hits, doc)
		}
	}
	return hits, nil
}

// TestGoldenSegment: a segment written once is opened forever, whatever a compressor
// of today would have made of it.
func TestGoldenSegment(t *testing.T) {
	s := goldenSegment(t, golden(t, "segment", goldenFile(t)))
	for _, c := range []struct {
		needle string
		body   bool
		want   []int
	}{
		{"FOX", false, []int{0, 1}}, {"FOX", true, []int{1}}, {"ANAN", false, []int{1}}, {"ANAN", true, nil},
		{"K BROWN F", false, []int{1}}, {"FOXSM", false, nil}, {"\u0308RGA", true, []int{1}}, {"@", false, []int{1}},
		{"BFROM", false, nil}, {"ZEBRA", false, nil},
	} {
		got, err := searchSegment(t, s, c.needle, c.body)
		testkit.NoError(t, err)
		if !slices.Equal(got, c.want) {
			t.Errorf("%q: %v, want %v", c.needle, got, c.want)
		}
	}
	if !s.footer.docs[2].unknown {
		t.Error("the document without text is known")
	}
}

// TestEveryFlip: no damage to a file changes an answer.
func TestEveryFlip(t *testing.T) {
	raw := goldenFile(t)
	look := func(b []byte) error {
		s, err := segmentOf(b)
		if err != nil {
			return err
		}
		hits, err := searchSegment(t, s, "K BROWN F", false)
		if err == nil && !slices.Equal(hits, []int{1}) {
			t.Fatal("another answer")
		}
		return s.verifyWords(t.Context(), nil)
	}
	testkit.NoError(t, look(raw))
	for i := range raw {
		b := bytes.Clone(raw)
		b[i] ^= 1 << (i % 8)
		if err := look(b); !errors.Is(err, errDamaged) {
			t.Fatalf("octet %d of %d: %v", i, len(raw), err)
		}
		if err := look(raw[:i]); !errors.Is(err, errDamaged) {
			t.Fatalf("cut to %d: %v", i, err)
		}
	}
	if err := look(append(bytes.Clone(raw), 0)); !errors.Is(err, errDamaged) {
		t.Fatal(err)
	}
	if _, err := openOther(raw, 4); !errors.Is(err, errDamaged) {
		t.Fatalf("texts of another version: %v", err)
	}
}

func openOther(raw []byte, text uint32) (*segment, error) {
	fs := vfs.NewMem()
	f, err := fs.Create("s", category)
	if err == nil {
		_, err = f.Write(bytes.Clone(raw))
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, err
	}
	if f, err = fs.Open("s"); err != nil {
		return nil, err
	}
	return openSegment(f, 1, goldenKeys{}, text)
}

func FuzzFoot(f *testing.F) {
	f.Add(goldenFooter().encode(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		var ft footer
		if err := ft.decode(b, 100, goldenEnd); err != nil {
			if !errors.Is(err, errDamaged) {
				t.Fatal(err)
			}
			return
		}
		// Decoded input encodes to the same bytes, except for non-minimal varints.
		var again footer
		testkit.NoError(t, again.decode(ft.encode(nil), 100, goldenEnd))
		if !reflect.DeepEqual(ft, again) {
			t.Fatalf("%+v, %+v", ft, again)
		}
		for _, d := range ft.docs {
			for z, text := range d.texts {
				if text.off+text.size > ft.blocks[z][partText][text.block].plain {
					t.Fatalf("document %+v", d)
				}
			}
		}
	})
}

func FuzzWords(f *testing.F) {
	list := goldenWordList(f)
	for _, text := range []string{"BANANA", " A ", "A "} {
		f.Add(list[partWords], list[partPlaces], []byte(text))
	}
	f.Fuzz(func(t *testing.T, block, places, text []byte) {
		words, err := expandWords(nil, block)
		if err != nil {
			if !errors.Is(err, errDamaged) {
				t.Fatal(err)
			}
			return
		}
		for _, p := range newNeedle(text, false).patterns {
			matches := appendMatchingWords(nil, words, p.bytes)
			if err := markPlaces(places, matches, newBits(700)); err != nil && !errors.Is(err, errDamaged) {
				t.Fatal(err)
			}
			column := newFilterColumn(words)
			if len(matches) > 0 && slices.ContainsFunc(p.rows, func(row int) bool { return !column.hasMember(row) }) {
				t.Fatalf("the filter of %q rules out %q", words, p.bytes)
			}
		}
	})
}

func FuzzHead(f *testing.F) {
	raw := goldenFile(f)
	f.Add(raw[:100], raw[len(raw)-trailerSize:])
	f.Fuzz(func(t *testing.T, head, trailer []byte) {
		if key, n, err := parseHead(head, goldenKeys{}); err == nil && (key == nil || n > len(head)) {
			t.Fatal(n)
		}
		if footer, plain, err := parseTrailer(trailer); err == nil && (footer < 0 || plain > maxBlock) {
			t.Fatal(footer)
		}
	})
}

// FuzzNeedle holds the index against a text for any of both.
func FuzzNeedle(f *testing.F) {
	f.Add("THE QUICK BROWN FOX", "K BR", uint8(3))
	f.Add(strings.Repeat("ABCDEFGHIJ", 20)+" X", "JABC", uint8(0))
	f.Add("A\x00B", "\x00", uint8(1))
	f.Fuzz(func(t *testing.T, text, needle string, cut uint8) {
		text, needle = strings.ToValidUTF8(text, "?"), strings.ToValidUTF8(needle, "?")
		if needle == "" {
			return
		}
		l := &letter{id: mailstore.ContentID{1}}
		r := []rune(text)
		at := min(int(cut), len(r))
		l.head, l.body = []string{string(r[:at])}, []string{string(r[at:])}
		b := &builder{}
		var body int
		b.text, body = l.text()
		b.addDocument(l.id, 0, body)
		s := goldenSegment(t, testkit.Must(b.encodeSegment(goldenKeys{}, 3, nil, &seeds{}, &pacer{ctx: t.Context()})))
		for _, inBody := range []bool{false, true} {
			hits, err := searchSegment(t, s, needle, inBody)
			testkit.NoError(t, err)
			if (len(hits) == 1) != l.has(needle, inBody) {
				t.Fatalf("%q in %q, %q: %v", needle, l.head, l.body, hits)
			}
		}
	})
}
