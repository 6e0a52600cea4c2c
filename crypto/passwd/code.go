package passwd

import (
	"crypto/rand"
	"encoding/base32"
	"fmt"
	"strings"
)

// A recovery code stands in for a password that was forgotten: 160 random bits, as eight
// groups of four letters and digits. An app password has 120 bits in six groups. Frozen.
const (
	codeSize  = 20
	appSize   = 15
	codeGroup = 4
)

// NewCode makes a recovery code; secret is what ParseCode returns of it.
func NewCode() (code string, secret []byte, err error) { return generateCode(codeSize) }

// NewAppPassword is NewCode for an app password. It cannot be guessed, so it needs no slow hash.
func NewAppPassword() (password string, secret []byte, err error) { return generateCode(appSize) }

func generateCode(size int) (code string, secret []byte, err error) {
	secret = make([]byte, size)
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
func ParseCode(code string) (secret []byte, ok bool) { return decodeCode(code, codeSize) }

// ParseAppPassword is ParseCode for an app password.
func ParseAppPassword(password string) (secret []byte, ok bool) { return decodeCode(password, appSize) }

var typingErrors = strings.NewReplacer("-", "", " ", "", "0", "O", "1", "I", "8", "B")

func decodeCode(code string, size int) (secret []byte, ok bool) {
	secret, err := base32.StdEncoding.DecodeString(typingErrors.Replace(strings.ToUpper(code)))
	return secret, err == nil && len(secret) == size
}
