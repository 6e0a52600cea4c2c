package message

import (
	"bytes"
	"slices"
)

// piece is one part of a parameter that is split into name*0, name*1 and so on (RFC 2231 section 3).
type piece struct {
	name    []byte // of the whole parameter
	number  int
	encoded bool // the value is percent-encoded, as in name*0*
	value   []byte
}

// joinParams joins parameter continuations, as RFC 2231 section 6 asks of IMAP servers. The whole
// parameter takes the place of its first piece. Pieces after a gap in the numbers stay unchanged.
// params is copied only if it contains pieces.
func joinParams(params []Param) []Param {
	if !slices.ContainsFunc(params, isFirstPiece) {
		return params
	}
	joined := slices.Clone(params)
	taken := make([]bool, len(params)) // marks the later pieces that have been joined to a first one
	for i, p := range params {
		if first, ok := parsePiece(p); ok && first.number == 0 {
			joined[i] = makeWholeParam(collectPieces(first, params, taken))
		}
	}

	kept := joined[:0]
	for i, p := range joined {
		if !taken[i] {
			kept = append(kept, p)
		}
	}
	return kept
}

func isFirstPiece(p Param) bool {
	first, ok := parsePiece(p)
	return ok && first.number == 0
}

// collectPieces returns first and the pieces that follow it, up to the first gap in the numbers.
func collectPieces(first piece, params []Param, taken []bool) []piece {
	pieces := []piece{first}
	for {
		next, ok := takePiece(params, taken, first.name, len(pieces))
		if !ok {
			return pieces
		}
		pieces = append(pieces, next)
	}
}

// takePiece finds a piece that is not taken yet, and marks it as taken.
func takePiece(params []Param, taken []bool, name []byte, number int) (piece, bool) {
	for i, p := range params {
		found, ok := parsePiece(p)
		if ok && !taken[i] && found.number == number && bytes.EqualFold(found.name, name) {
			taken[i] = true
			return found, true
		}
	}
	return piece{}, false
}

// makeWholeParam makes one parameter of its pieces. If any piece is percent-encoded, the parameter is
// called name*, and the other pieces are encoded too.
func makeWholeParam(pieces []piece) Param {
	first := pieces[0]
	whole := Param{Name: first.name, Value: []byte{}}
	mustEncode := slices.ContainsFunc(pieces, func(p piece) bool { return p.encoded })
	if mustEncode {
		whole.Name = append(bytes.Clone(first.name), '*')
	}
	if mustEncode && !first.encoded {
		// An encoded value begins with a charset and a language, which may be empty (section 4.1).
		whole.Value = append(whole.Value, "''"...)
	}
	for _, p := range pieces {
		if mustEncode && !p.encoded {
			whole.Value = appendPercent(whole.Value, p.value)
		} else {
			whole.Value = append(whole.Value, p.value...)
		}
	}
	return whole
}

// parsePiece returns false unless a parameter has the name of a piece.
func parsePiece(p Param) (piece, bool) {
	star := bytes.IndexByte(p.Name, '*')
	if star <= 0 {
		return piece{}, false
	}
	digits, encoded := bytes.CutSuffix(p.Name[star+1:], []byte("*"))
	// Two digits suffice for as many parameters as there may be. Section 3 forbids leading zeros.
	hasLeadingZero := len(digits) > 1 && digits[0] == '0'
	if len(digits) == 0 || len(digits) > 2 || hasLeadingZero {
		return piece{}, false
	}
	number := 0
	for _, c := range digits {
		if c < '0' || c > '9' {
			return piece{}, false
		}
		number = 10*number + int(c-'0')
	}
	return piece{name: p.Name[:star:star], number: number, encoded: encoded, value: p.Value}, true
}

// appendPercent encodes each byte that is not an attribute-char (RFC 2231 section 7).
func appendPercent(dst, s []byte) []byte {
	const hex = "0123456789ABCDEF"
	for _, c := range s {
		if c > ' ' && c < 0x7f && indexByte("*'%()<>@,;:\\\"/[]?=", c) < 0 {
			dst = append(dst, c)
			continue
		}
		dst = append(dst, '%', hex[c>>4], hex[c&15])
	}
	return dst
}
