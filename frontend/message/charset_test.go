package message

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf8"

	"golang.org/x/text/transform"
)

func TestDecodeCharset(t *testing.T) {
	for _, c := range []struct{ labels, text, want string }{
		{"|us-ascii|utf-8|UTF8|unknown-8bit|x-unknown|default|iso-2022-kr", "r\xe4kning \x80", "räkning €"},
		{"|us-ascii|ANSI_X3.4-1968|utf8|utf_8|3Dutf-8|'utf-8'|cp65001|nonesuch", "räkning", "räkning"},
		{"utf-8", "räksmörgås \xc3", "räksmörgås Ã"},
		{"", "Gr\xfc\xdfe, Spa\xdf\x85 \xe4", "Grüße, Spaß… ä"},
		{"latin1|Latin-1|ISO8859-1|iso_8859_1|ISO 8859-1|8859_1|ISO_8859-1:1987|cp1252|cp-1252",
			"\x80", "€"},
		{"win-1252|Windows1252|ansi", "\xc3\xa5\x80", "Ã¥€"},
		{"iso-8859-15|ISO8859_15|latin9|Latin-9|iso885915", "\xa4", "€"},
		{"macintosh|mac|x-mac-roman|MacRoman", "\x8c\x8a\x9a", "åäö"},
		{"ibm850|cp850|CP-850|ibm-437|dos-865|cp858", "\x86\x84\x94", "åäö"},
		{"windows-1251|win1251|cp-1251", "\xe4\xe0", "да"},
		{"ks_c_5601-1987|ks_c_5601_1987|cp949|EUC_KR", "\xc7\xd1", "한"},
		{"gb2312|cp936|GBK|euc-cn", "\xd6\xd0", "中"},
		{"shift-jis|cp932|x-sjis", "\x93\xfa", "日"},
		{"utf-16le|UTF16LE", "\xe5\x00", "å"},
		{"utf-32|UTF32BE", "\x00\x00\x00\xe5", "å"},
		// The first three are examples of RFC 2152.
		{"utf-7|UTF7|unicode-1-1-utf-7", "A+ImIDkQ. Hi Mom -+Jjo--! +ZeVnLIqe-", "A≢Α. Hi Mom -☺-! 日本語"},
		{"utf-7", "1 +- 1 r+AOQ-k +2D3eAA- +", "1 + 1 räk 😀 "},
	} {
		for label := range strings.SplitSeq(c.labels, "|") {
			if got := string(DecodeCharset(label, []byte(c.text))); got != c.want {
				t.Errorf("%q in %q: got %q, want %q", c.text, label, got, c.want)
			}
		}
	}
}

// The decoders of this package give valid UTF-8, however the input is divided.
func FuzzCharset(f *testing.F) {
	f.Add("r+AOQ-k +2D3eAA- +- \xe4 ä \xe2\x82")
	f.Add(strings.Repeat("\x80€", 3000))
	f.Fuzz(func(t *testing.T, text string) {
		for _, c := range []Charset{{}, {utf7{}}} {
			whole, _, err := transform.String(c.NewDecoder(), text)
			if err != nil || !utf8.ValidString(whole) {
				t.Fatalf("got %q, %v", whole, err)
			}
			got, err := io.ReadAll(transform.NewReader(iotest.OneByteReader(strings.NewReader(text)), c.NewDecoder()))
			if err != nil || string(got) != whole {
				t.Fatalf("byte by byte: got %q, %v, want %q", got, err, whole)
			}
		}
	})
}
