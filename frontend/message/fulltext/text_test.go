package fulltext

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
)

// makePart returns a part without a body.
func makePart(t testing.TB, contentType, transfer string) *message.Part {
	return &parseMessage(encodePart(t, contentType, transfer, "")).tree.Parts[0]
}

// readText returns the text of a part.
func readText(t testing.TB, p *message.Part, body io.Reader, form Form) string {
	t.Helper()
	var b strings.Builder
	if _, err := WriteText(&b, p, body, form); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestFlowed(t *testing.T) {
	p := makePart(t, "text/plain; format=flowed", "8bit")
	for in, want := range map[string]string{
		"a \r\nb\r\nc":             "a b\r\nc",
		"a \nb\n":                  "a b\n",
		" From \r\n  here":         "From  here",
		" > no quote":              " > no quote",
		">> a \r\n>> b \r\n> c":    ">> a b \r\n> c",
		"a \r\n-- \r\nsignature":   "a \r\n-- \r\nsignature",
		"a \r\n\r\nnew paragraph ": "a \r\nnew paragraph ",
	} {
		if got := readText(t, p, strings.NewReader(in), AsRead); got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
		if got := readText(t, p, strings.NewReader(in), AsWritten); got != in {
			t.Errorf("%q: got %q as written", in, got)
		}
	}
}

var fuzzedTypes = []string{
	"text/plain", "text/html", "text/plain; format=flowed", "text/plain; format=flowed; delsp=yes", "text/calendar",
	"text/plain; charset=latin1", "text/html; charset=shift_jis", "text/plain; charset=utf-7",
}

func TestReadErrorIsReturned(t *testing.T) {
	broken := errors.New("broken disk")
	for _, contentType := range fuzzedTypes {
		for _, size := range []int{1, 5 * bufferSize} {
			body := io.MultiReader(strings.NewReader("<style>"+strings.Repeat("x", size)), iotest.ErrReader(broken))
			if _, err := WriteText(io.Discard, makePart(t, contentType, "8bit"), body, AsRead); !errors.Is(err, broken) {
				t.Errorf("%s, %d bytes: got %v", contentType, size, err)
			}
		}
	}
}

// chunkReader reads at most size bytes at a time.
type chunkReader struct {
	r    io.Reader
	size int
}

func (c chunkReader) Read(p []byte) (int, error) { return c.r.Read(p[:min(len(p), c.size)]) }

// The text is valid UTF-8, and does not depend on how the body is read or where buffers end. What is
// written can be found.
func FuzzWriteText(f *testing.F) {
	for kind := range 2 * len(fuzzedTypes) {
		f.Add(uint8(kind), uint8(0), uint8(9),
			"<p>a &amp; b<!-- c --><style>d</style>e</p> \r\n> f=\r\n=C3=A4 \r\n \\n\xe5")
		f.Add(uint8(kind), uint8(2), uint8(0), " <blockquote><a b='c' hidden>&#x41;&nbsp;</a></ \n>> ä \n-- \n")
	}
	f.Fuzz(func(t *testing.T, kind, chunk, nearEnd uint8, body string) {
		transfer := []string{"8bit", "quoted-printable"}[kind%2]
		contentType := fuzzedTypes[int(kind/2)%len(fuzzedTypes)]
		p := makePart(t, contentType, transfer)
		if nearEnd > 0 && nearEnd < 32 {
			body = strings.Repeat("x", bufferSize-int(nearEnd)) + body
		}
		for _, form := range []Form{AsRead, AsWritten, AsOutline} {
			whole := readText(t, p, strings.NewReader(body), form)
			if !utf8.ValidString(whole) {
				t.Fatalf("form %d: %q is not UTF-8", form, whole)
			}
			if got := readText(t, p, chunkReader{strings.NewReader(body), 1 + int(chunk)}, form); got != whole {
				t.Fatalf("form %d: got %q in chunks, and %q at once", form, got, whole)
			}
			src := parseMessage(encodePart(t, contentType, transfer, "") + body)
			if form != AsOutline && !searchMessage(t, src, whole) {
				t.Fatalf("form %d: %q is not found", form, whole)
			}
		}
	})
}

func TestCountIncomplete(t *testing.T) {
	for in, want := range map[string]int{
		"": 0, "a": 0, "ä": 0, "ä\xc3": 1, "a\xe2\x82": 2, "\xf0\x9f\x98": 3, "\x82\x82\x82": 0, "€": 0, "\xff": 0,
	} {
		if got := countIncomplete([]byte(in)); got != want {
			t.Errorf("%q: got %d, want %d", in, got, want)
		}
	}
}
