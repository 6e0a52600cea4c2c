package imapwire

import (
	"encoding/base64"
	"encoding/binary"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// The base64 of RFC 3501 section 5.1.3.
var base64utf7 = base64.NewEncoding("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+,").WithPadding(base64.NoPadding).Strict()

// AppendUTF7 appends s in modified UTF-7 (RFC 3501 section 5.1.3).
func AppendUTF7(dst []byte, s string) []byte {
	for i := 0; i < len(s); {
		c := s[i]
		if c == '&' {
			dst = append(dst, '&', '-')
			i++
			continue
		}
		if c >= 0x20 && c < 0x7f {
			dst = append(dst, c)
			i++
			continue
		}
		var units []byte
		for i < len(s) && (s[i] < 0x20 || s[i] >= 0x7f) {
			r, n := utf8.DecodeRuneInString(s[i:])
			i += n
			if a, b := utf16.EncodeRune(r); a != utf8.RuneError {
				units = append(units, byte(a>>8), byte(a), byte(b>>8), byte(b))
			} else {
				units = append(units, byte(r>>8), byte(r))
			}
		}
		dst = append(dst, '&')
		dst = base64utf7.AppendEncode(dst, units)
		dst = append(dst, '-')
	}
	return dst
}

// DecodeUTF7 decodes modified UTF-7. It accepts only the canonical encoding, so two
// encodings never name the same mailbox. It returns UTF-8 names without an ampersand
// unchanged.
func DecodeUTF7(s string) (string, bool) {
	if strings.IndexByte(s, '&') < 0 {
		return s, true
	}
	var out []byte
	for {
		plain, shifted, found := strings.Cut(s, "&")
		out = append(out, plain...)
		if !found {
			return string(out), true
		}
		run, rest, ok := strings.Cut(shifted, "-")
		if !ok {
			return "", false
		}
		s = rest
		if run == "" {
			out = append(out, '&')
			continue
		}
		if strings.HasPrefix(rest, "&") && !strings.HasPrefix(rest, "&-") {
			return "", false // adjacent runs must be merged
		}
		out, ok = appendDecodedRun(out, run)
		if !ok {
			return "", false
		}
	}
}

// appendDecodedRun appends the characters of a run, which is UTF-16 in base64.
func appendDecodedRun(dst []byte, run string) ([]byte, bool) {
	units, err := base64utf7.DecodeString(run)
	if err != nil || len(units)%2 != 0 {
		return nil, false
	}
	for len(units) > 0 {
		r := rune(binary.BigEndian.Uint16(units))
		units = units[2:]
		if r >= 0x20 && r < 0x7f {
			return nil, false // printable ASCII must not be encoded
		}
		if utf16.IsSurrogate(r) {
			if len(units) == 0 {
				return nil, false
			}
			r = utf16.DecodeRune(r, rune(binary.BigEndian.Uint16(units)))
			units = units[2:]
			if r == utf8.RuneError {
				return nil, false
			}
		}
		dst = utf8.AppendRune(dst, r)
	}
	return dst, true
}
