package fulltext

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"altmail.se/altmail/cluster/testkit"
)

// convertHTML returns the text of HTML.
func convertHTML(t testing.TB, r io.Reader, asOutline bool) string {
	t.Helper()
	var b strings.Builder
	testkit.NoError(t, writeHTML(&b, r, asOutline))
	return b.String()
}

func TestHTML(t *testing.T) {
	for _, c := range []struct{ in, want string }{
		{"", ""},
		{"plain", "plain"},
		{"<p>Hello <b>wor</b>ld</p>", "Hello world"},
		{"<p>one</p><p>two</p>", "one\ntwo"},
		{"one\r\n  two<br>three", "one\n  two\nthree"},
		{"<td>a</td><td>b</td>", "a b"},
		{"a<td>b</td></tr><tr>c", "a b\nc"},
		{"sm&ouml;rg&aring;s &amp; &lt;b&gt; &#x4e2d;&#25991;", "smörgås & <b> 中文"},
		{"a&nbsp;b &copy 1 &unknown; & r&aumlkning &#229r", "a\u00a0b © 1 &unknown; & räkning år"},
		{"&notit; x&#0;", "¬it; x\ufffd"},
		{"<!-- no <b> -->yes <!-->yes<!-- a -- b > -->yes<!-- never ends", "yes yesyes"},
		{"<!--[if mso]>no<![endif]--><!--[if !mso]><!-->yes<!--<![endif]--><![if !x]>1<![endif]>", "yes1"},
		{"<style>p { color: red }</style>text<SCRIPT>if (a</b) '</scripts>'</script >more", "text\nmore"},
		{"<style>/* for <table> and <body> */</style>text", "text"},
		{"<a title=\"a > b\" href='x>y' alt=z>w>ord</a>", "w>ord"},
		{"<a title=it's>quote</a>", "quote"},
		{"a < b, a <3, a<b>c</b>", "a < b, a <3, ac"},
		{"<!DOCTYPE html><?xml x?>x</ >y</>z", "xyz"},
		{"<o:p>office</o:p>text fak<wbr>tu<x-y>ra", "officetext faktura"},
		{"end <b", "end "},
		{"end <", "end <"},
		{"end &ouml", "end ö"},
		{"<title>Title</title><body>x", "Title\nx"},
		{"<title>Title<body><p>x", "Title\nx"},
		{"<head><style>p {}</head><body>x<style>q {}</style>y", "x\ny"},
		{"<style><!-- p {} <p>x</p>", "x"},
		{"<style>p {}", ""},
		{"<script src=a /><style/>x", "x"},
		{"<noscript><p>a</p></noscript><textarea>b<iframe>c", "a\nb\nc"},
		{"<div style='display:none'>found</div>", "found"},
	} {
		for _, r := range []io.Reader{strings.NewReader(c.in), iotest.OneByteReader(strings.NewReader(c.in))} {
			if got := convertHTML(t, r, false); got != c.want {
				t.Errorf("%q from a %T: got %q, want %q", c.in, r, got, c.want)
			}
		}
	}
}

// The text behind a token is found, wherever the limit on tokens cuts it.
func TestLongTokens(t *testing.T) {
	for _, c := range []struct{ open, close, want string }{
		{"<!-- >", "-->", ""},
		{"<?x ", ">", ""},
		{"<!DOCTYPE ", ">", ""},
		{"<style>", "<b></style>", "\n"},
		{"<script>", "</script>", "\n"},
		{`<img alt='"' src="data:`, `>==" alt=y>`, ""},
		{`<p title='`, `">'>`, "\n"},
		{"<p title=", ">", "\n"},
		{"<a", ">", ""},
		{"</b ", ">", ""},
	} {
		sizes := []int{longTag, 3 * maxToken}
		for size := maxToken - 40; size <= maxToken; size++ {
			sizes = append(sizes, size)
		}
		for _, size := range sizes {
			document := "before" + c.open + strings.Repeat("x", size) + c.close + "after"
			if got := convertHTML(t, strings.NewReader(document), false); got != "before"+c.want+"after" {
				t.Errorf("%d bytes after %q: got %.40q", size, c.open, got)
			}
		}
	}
}

func TestLongText(t *testing.T) {
	for size := maxToken - 20; size <= maxToken; size++ {
		text := strings.Repeat("x", size)
		got := convertHTML(t, strings.NewReader(text+"ä&auml;<b>"+text+"</b>end"), false)
		if got != text+"ää"+text+"end" {
			t.Errorf("%d bytes: got %q", size, strings.ReplaceAll(got, "x", ""))
		}
	}
}

func TestTokensAreNotKept(t *testing.T) {
	for _, open := range []string{"", "<!--", "<style>", `<a b="`, "<a"} {
		tokens := newTokenReader(strings.NewReader(open + strings.Repeat("x", 16*maxToken)))
		for {
			next, err := tokens.readToken()
			kept := len(next.data) + cap(tokens.tokenizer.Raw()) + len(tokens.input.pending)
			if kept > 4*maxToken {
				t.Fatalf("%d bytes are kept after %q", kept, open)
			}
			if err != nil {
				break
			}
		}
	}
}
