package sieve

import (
	"bytes"
	"strings"
	"testing"

	"golang.org/x/net/html"
)

// tokenizeVisibleText is the reference for extractVisibleText, built on Go's HTML tokenizer.
func tokenizeVisibleText(document string) string {
	var text []byte
	hidden := false
	z := html.NewTokenizer(strings.NewReader(document))
	for {
		kind := z.Next()
		switch kind {
		case html.ErrorToken:
			return string(bytes.TrimSpace(text))
		case html.TextToken:
			if !hidden {
				text = append(text, z.Text()...)
			}
		default:
			name, _ := z.TagName()
			hidden = kind == html.StartTagToken && (string(name) == "script" || string(name) == "style")
			if len(text) > 0 && text[len(text)-1] > ' ' {
				text = append(text, ' ')
			}
		}
	}
}

// Scripts match against this text, so its white space counts too.
func TestVisibleText(t *testing.T) {
	for _, document := range []string{
		"<p>One<p>Two</p>",
		"<b>Total:</b>5 <i>kr</i>.",
		"two  spaces,\ta tab\r\nand a line",
		"<p>a</p>\r\n<p>b</p> <br/> c",
		"a&nbsp;b &amp; &#8364; &lt;c&gt; &nope; &amp d &",
		"&nbsp;<b>a</b>&#32;b",
		"a<!-- b > c -->d",
		"<!DOCTYPE html><html><head><title>Bill</title><style>a > b {}</style></head><body>x<script>1<2</script>y",
		`<a href="x>y" title='<b>'>link</a>text`,
		"<table><tr><td>1</td><td>2</td></tr></table><o:p>x</o:p>y",
		"1 < 2 <3",
		"räksmörgås<unfinished",
	} {
		if got, want := extractVisibleText(document), tokenizeVisibleText(document); got != want {
			t.Errorf("%q: got %q, want %q", document, got, want)
		}
	}
}
