package message

import (
	"bytes"
	"strconv"
	"strings"
)

// FileName returns a part's name in UTF-8: the filename of its Content-Disposition
// (RFC 2183 section 2.3), else the name of its Content-Type, else nil. It is a display
// name and is not safe to use as a path.
func (p *Part) FileName() []byte {
	if n := paramText(p.DispositionParams, "filename"); n != nil {
		return n
	}
	return paramText(p.Params, "name")
}

// ParamText returns a Content-Type parameter in UTF-8, or nil.
func (p *Part) ParamText(name string) []byte { return paramText(p.Params, name) }

// maxSections bounds the pieces of a parameter that are put together.
const maxSections = 64

// paramText decodes a parameter value. It handles continuations, charsets and percent
// encoding (RFC 2231 sections 3 and 4), and encoded words, which are invalid there but
// common.
func paramText(params []Param, name string) []byte {
	var plain, coded []byte
	pieces := map[int]Param{}
	for _, q := range params {
		rest, ok := cutFold(q.Name, name)
		switch {
		case !ok:
		case rest == "" && plain == nil:
			plain = DecodeWords(q.Value)
		case rest == "*" && coded == nil:
			coded = decodeExtended(q.Value)
		case strings.HasPrefix(rest, "*"):
			n, err := strconv.Atoi(strings.TrimSuffix(rest[1:], "*"))
			if err != nil || n < 0 || n >= maxSections {
				continue
			}
			if _, ok := pieces[n]; !ok {
				pieces[n] = q
			}
		}
	}
	if coded != nil {
		return coded
	}
	if _, ok := pieces[0]; ok {
		return joinPieces(pieces)
	}
	return plain
}

// cutFold removes the prefix name from s, ignoring case.
func cutFold(s []byte, name string) (rest string, ok bool) {
	if len(s) < len(name) || !equalFold(s[:len(name)], name) {
		return "", false
	}
	return string(s[len(name):]), true
}

// joinPieces joins the pieces of a parameter. The first names the charset of the
// encoded pieces.
func joinPieces(pieces map[int]Param) []byte {
	var raw []byte
	charset := ""
	for n := 0; ; n++ {
		q, ok := pieces[n]
		if !ok {
			break
		}
		v := q.Value
		if bytes.HasSuffix(q.Name, []byte("*")) {
			if n == 0 {
				charset, v = cutCharset(v)
			}
			v = decodePercent(v)
		}
		raw = append(raw, v...)
	}
	return DecodeCharset(charset, raw)
}

func decodeExtended(v []byte) []byte {
	charset, v := cutCharset(v)
	return DecodeCharset(charset, decodePercent(v))
}

// cutCharset splits charset'language'text.
func cutCharset(v []byte) (charset string, rest []byte) {
	parts := bytes.SplitN(v, []byte("'"), 3)
	if len(parts) < 3 {
		return "", v
	}
	return string(parts[0]), parts[2]
}

// decodePercent decodes percent encoding and leaves invalid escapes unchanged.
func decodePercent(v []byte) []byte {
	if bytes.IndexByte(v, '%') < 0 {
		return v
	}
	out := make([]byte, 0, len(v))
	for i := 0; i < len(v); i++ {
		if v[i] == '%' && i+2 < len(v) {
			if n, err := strconv.ParseUint(string(v[i+1:i+3]), 16, 8); err == nil {
				out = append(out, byte(n))
				i += 2
				continue
			}
		}
		out = append(out, v[i])
	}
	return out
}
