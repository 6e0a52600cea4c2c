package message

import (
	"bytes"
	"io"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/ianaindex"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"
	"golang.org/x/text/transform"
)

// Charset converts text to UTF-8. The zero value stands for UTF-8, US-ASCII and unknown charsets.
// It keeps valid UTF-8, and reads every other byte as Windows-1252, as mail clients do.
type Charset struct{ encoding encoding.Encoding }

// maxCharsetLabel is the length in bytes above which a label is unknown.
const maxCharsetLabel = 64

// LookupCharset returns the charset with a label. It accepts the names of IANA and of browsers,
// and the usual misspellings of them. An unknown label gives the zero value and false.
func LookupCharset(label string) (c Charset, known bool) {
	if len(label) > maxCharsetLabel {
		return Charset{}, false
	}
	label = strings.ToLower(strings.Trim(label, " \t\"';"))
	if label == "" {
		return Charset{}, false
	}
	if c, known := findCharset(label); known {
		return c, true
	}
	return findCharset(respellCharset(label))
}

// findCharset returns the charset with exactly this name, which is in lower case.
func findCharset(name string) (c Charset, known bool) {
	switch name {
	case "utf-8", "us-ascii", "ascii", "ansi_x3.4-1968":
		return Charset{}, true
	case "utf-7":
		return Charset{utf7{}}, true
	case "utf-32", "utf-32be":
		return Charset{utf32.UTF32(utf32.BigEndian, utf32.UseBOM)}, true
	case "utf-32le":
		return Charset{utf32.UTF32(utf32.LittleEndian, utf32.UseBOM)}, true
	}
	enc, err := htmlindex.Get(name)
	if err != nil || enc == encoding.Replacement {
		// The list of browsers lacks the DOS code pages and discards text in some other
		// charsets, but mail uses them.
		enc, err = ianaindex.MIME.Encoding(name)
	}
	if err != nil || enc == nil { // enc is nil for a registered name without a decoder
		return Charset{}, false
	}
	if enc == unicode.UTF8 {
		return Charset{}, true
	}
	return Charset{enc}, true
}

// charsetAliases maps labels without their punctuation to names that findCharset knows.
var charsetAliases = map[string]string{
	"usascii": "us-ascii", "646": "us-ascii", "ansi": "windows-1252",
	"utf7": "utf-7", "unicode11utf7": "utf-7", "unicode20utf7": "utf-7", "cp65000": "utf-7",
	"utf8mb4": "utf-8", "cp65001": "utf-8",
	"utf16": "utf-16", "utf16le": "utf-16le", "utf16be": "utf-16be", "ucs2": "utf-16",
	"utf32": "utf-32", "utf32le": "utf-32le", "utf32be": "utf-32be", "ucs4": "utf-32",
	"latin0": "iso-8859-15", "latin9": "iso-8859-15", "latin7": "iso-8859-13",
	"macroman": "macintosh", "maccyrillic": "x-mac-cyrillic", "koi8r": "koi8-r", "koi8u": "koi8-u",
	"cp932": "shift_jis", "windows932": "shift_jis", "shiftjis": "shift_jis", "eucjp": "euc-jp",
	"iso2022jp": "iso-2022-jp", "iso2022jp1": "iso-2022-jp", "iso2022jp2": "iso-2022-jp",
	"iso2022jp3": "iso-2022-jp", "cp50220": "iso-2022-jp", "cp50221": "iso-2022-jp",
	"cp936": "gbk", "euccn": "gbk", "cp950": "big5", "windows950": "big5", "ms950": "big5",
	"cp949": "euc-kr", "ms949": "euc-kr", "uhc": "euc-kr", "euckr": "euc-kr", "ksc56011987": "euc-kr",
	"cp874": "windows-874", "tis620": "windows-874", "cp858": "ibm00858", "ibm858": "ibm00858",
}

// respellCharset returns the usual spelling of a label in lower case, such as iso-8859-15 for
// iso8859_15.
func respellCharset(label string) string {
	label = strings.TrimPrefix(label, "3d") // the rest of "=3D" from quoted-printable
	label = strings.TrimPrefix(label, "x-")
	label, _, _ = strings.Cut(label, ":") // a year may follow
	name := strings.Map(func(r rune) rune {
		if strings.ContainsRune("-_. \"'", r) {
			return -1
		}
		return r
	}, label)
	if alias, ok := charsetAliases[name]; ok {
		return alias
	}
	if part, ok := strings.CutPrefix(strings.TrimPrefix(name, "iso"), "8859"); ok {
		return "iso-8859-" + part
	}
	for _, vendor := range []string{"windows", "win", "ms", "ibm", "dos"} {
		if codePage, ok := strings.CutPrefix(name, vendor); ok {
			return "cp" + codePage
		}
	}
	return name
}

// IsUTF8 reports whether c is the zero value, which leaves valid UTF-8 as it is.
func (c Charset) IsUTF8() bool { return c.encoding == nil }

// NewDecoder returns a transformer to UTF-8. Bytes without a meaning become U+FFFD.
func (c Charset) NewDecoder() transform.Transformer {
	if c.IsUTF8() {
		return lenientUTF8{}
	}
	return c.encoding.NewDecoder()
}

// DecodeCharset converts a short text to UTF-8. If the label is unknown or promises UTF-8, and
// most 8-bit bytes of the text contradict that, the text is taken for Windows-1252.
func DecodeCharset(label string, text []byte) []byte {
	c, _ := LookupCharset(label) // an unknown label is like none
	if c.IsUTF8() {
		if utf8.Valid(text) {
			return text
		}
		if valid, invalid := CountUTF8(text); invalid > valid {
			c = Charset{charmap.Windows1252}
		}
	}
	out, _, err := transform.Bytes(c.NewDecoder(), text)
	if err != nil {
		return bytes.ToValidUTF8(text, []byte("\uFFFD"))
	}
	return out
}

// CountUTF8 returns the number of valid characters outside ASCII in a text, and the number of bytes
// that are not UTF-8.
func CountUTF8(text []byte) (valid, invalid int) {
	for i := 0; i < len(text); {
		if text[i] < utf8.RuneSelf {
			i++
			continue
		}
		_, size := utf8.DecodeRune(text[i:])
		i += size
		if size == 1 {
			invalid++
		} else {
			valid++
		}
	}
	return valid, invalid
}

// Charset returns the charset that the Content-Type of the part names.
func (p *Part) Charset() Charset {
	label, _ := p.Param("charset")
	c, _ := LookupCharset(string(label)) // an unknown label is like none
	return c
}

// NewTextReader undoes the transfer encoding and the declared charset of a part, whose body r
// reads. Its error is ErrUnknownEncoding. Package fulltext returns the text that a reader sees.
func (p *Part) NewTextReader(r io.Reader) (io.Reader, error) {
	r, err := p.NewDecoder(r)
	if err != nil {
		return nil, err
	}
	return transform.NewReader(r, p.Charset().NewDecoder()), nil
}

// lenientUTF8 is the decoder of the zero Charset.
type lenientUTF8 struct{ transform.NopResetter }

// Transform implements transform.Transformer.
func (lenientUTF8) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	for {
		n, _, err := encoding.UTF8Validator.Transform(dst[nDst:], src[nSrc:], atEOF)
		nDst += n
		nSrc += n
		if err != encoding.ErrInvalidUTF8 {
			return nDst, nSrc, err
		}
		if len(dst)-nDst < utf8.UTFMax {
			return nDst, nSrc, transform.ErrShortDst
		}
		nDst += utf8.EncodeRune(dst[nDst:], charmap.Windows1252.DecodeByte(src[nSrc]))
		nSrc++
	}
}
