package passwd

import (
	"crypto/rand"
	"encoding/base32"
	"fmt"
	"strings"
)

// A recovery code stands in for a password that was forgotten: 160 random bits,
// as eight groups of four letters and digits. Frozen.
const (
	codeSize  = 20
	codeGroup = 4
)

// NewCode makes a recovery code; secret is what ParseCode returns of it.
func NewCode() (code string, secret []byte, err error) {
	secret = make([]byte, codeSize)
	if _, err := rand.Read(secret); err != nil {
		return "", nil, fmt.Errorf("random code: %w", err)
	}
	text := strings.ToLower(base32.StdEncoding.EncodeToString(secret))
	var groups []string
	for ; text != ""; text = text[codeGroup:] {
		groups = append(groups, text[:codeGroup])
	}
	return strings.Join(groups, "-"), secret, nil
}

// ParseCode parses a typed recovery code. It ignores case, spaces and hyphens, and
// reads digits outside the code's alphabet as the letters they resemble.
func ParseCode(code string) (secret []byte, ok bool) {
	text := strings.NewReplacer("-", "", " ", "", "0", "O", "1", "I", "8", "B").Replace(strings.ToUpper(code))
	secret, err := base32.StdEncoding.DecodeString(text)
	return secret, err == nil && len(secret) == codeSize
}
