package passwd

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"strconv"
	"strings"

	"github.com/go-crypt/x/crypt"
	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"
)

// ErrCleartext means that a password field holds the password itself.
var ErrCleartext = errors.New("the password is stored in the clear")

// Cost limits for imported hashes, so that logins cannot overload the machine.
const (
	minShaRounds    = 1000
	maxShaRounds    = 2_000_000
	shaRounds       = 5000 // the default
	maxShaSalt      = 16
	maxBcryptCost   = 15
	maxPBKDF2Rounds = 1_000_000
)

// Foreign is a hash in one of Dovecot's schemes that this package does not make
// itself. It serves PLAIN only, until a login with the right password exchanges
// it for a Verifier. It is immutable.
type Foreign struct {
	scheme string // in capitals
	text   string // the text after the scheme
	check  func(pw []byte) bool
}

// Check reports whether pw is the password, in either spelling that another system may have hashed.
func (f *Foreign) Check(pw []byte) bool { return matchImportedHash(pw, f.check) }

// Encode returns the scheme in braces and the hash, as in a passwd-file.
func (f *Foreign) Encode() string { return "{" + f.scheme + "}" + f.text }

// ParseDovecot reads the password field of a Dovecot passwd-file: a scheme in
// braces and a hash. scheme is that of a field without one, "" for CRYPT. A
// password that is not hashed is ErrCleartext; Cleartext returns it.
func ParseDovecot(field, scheme string) (Checker, error) {
	scheme, encoding, text, err := splitField(field, scheme)
	if err != nil {
		return nil, err
	}
	if isCleartext(scheme) {
		return nil, ErrCleartext
	}
	bad := func(what string) (Checker, error) { return nil, fmt.Errorf("%w: %s: %s", ErrFormat, scheme, what) }
	if len(field) > maxEncoded {
		return bad("too long")
	}
	if scheme == "CRYPT" {
		scheme = detectCryptScheme(text)
	}
	f := &Foreign{scheme: scheme, text: text}
	switch scheme {
	case "ARGON2ID":
		return ParseArgon2id(text)
	case "SCRAM-SHA-256":
		return parseDovecotScram(text)
	case "ARGON2I":
		f.check, err = parseArgon2i(text)
	case "SHA512-CRYPT":
		f.check, err = parseSHACrypt(text, "$6$", sha512.New, 86)
	case "SHA256-CRYPT":
		f.check, err = parseSHACrypt(text, "$5$", sha256.New, 43)
	case "BLF-CRYPT":
		f.check, err = parseBcrypt(text)
	case "PBKDF2":
		f.check, err = parseDovecotPBKDF2(text)
	case "SSHA512", "SSHA256":
		f.check, err = f.parseSalted(encoding)
	default:
		return nil, fmt.Errorf("%w: unsupported scheme %q; use SHA512-CRYPT, SHA256-CRYPT, BLF-CRYPT, "+
			"ARGON2ID, ARGON2I, PBKDF2, SSHA512, SSHA256 or SCRAM-SHA-256", ErrFormat, scheme)
	}
	if err != nil {
		return nil, err
	}
	return f, nil
}

// detectCryptScheme returns the scheme that the prefix of a crypt(3) hash names, or "CRYPT" for
// an unknown prefix.
func detectCryptScheme(text string) string {
	switch {
	case strings.HasPrefix(text, "$6$"):
		return "SHA512-CRYPT"
	case strings.HasPrefix(text, "$5$"):
		return "SHA256-CRYPT"
	case strings.HasPrefix(text, "$2"):
		return "BLF-CRYPT"
	}
	return "CRYPT"
}

// Cleartext returns the password of an unhashed field.
func Cleartext(field, scheme string) ([]byte, bool) {
	scheme, _, text, err := splitField(field, scheme)
	if err != nil || !isCleartext(scheme) || text == "" {
		return nil, false
	}
	return []byte(text), true
}

func isCleartext(scheme string) bool {
	return scheme == "PLAIN" || scheme == "CLEAR" || scheme == "CLEARTEXT" || scheme == "PLAIN-TRUNC"
}

// splitField takes a field apart: {SCHEME.ENCODING}text.
func splitField(field, fallback string) (scheme, encoding, text string, err error) {
	text = field
	scheme = fallback
	if scheme == "" {
		scheme = "CRYPT"
	}
	if rest, ok := strings.CutPrefix(field, "{"); ok {
		scheme, text, ok = strings.Cut(rest, "}")
		if !ok {
			return "", "", "", fmt.Errorf("%w: a scheme without its closing brace", ErrFormat)
		}
	}
	scheme, encoding, _ = strings.Cut(strings.ToUpper(scheme), ".")
	if text == "" || text == "*" || strings.HasPrefix(text, "!") {
		return "", "", "", fmt.Errorf("%w: no password is set", ErrFormat)
	}
	for i := range len(text) {
		if c := text[i]; (c <= ' ' || c > '~') && !isCleartext(scheme) {
			return "", "", "", fmt.Errorf("%w: %s: not a hash", ErrFormat, scheme)
		}
	}
	return scheme, encoding, text, nil
}

func foreignFormat(what string) error { return fmt.Errorf("%w: %s", ErrFormat, what) }

// parseSHACrypt reads $6$rounds=N$salt$hash.
func parseSHACrypt(text, prefix string, h func() hash.Hash, length int) (func([]byte) bool, error) {
	rest, ok := strings.CutPrefix(text, prefix)
	if !ok {
		return nil, foreignFormat("SHA-crypt prefix")
	}
	rounds := shaRounds
	if r, ok := strings.CutPrefix(rest, "rounds="); ok {
		n, after, ok := strings.Cut(r, "$")
		v, err := strconv.Atoi(n)
		if !ok || err != nil || v < minShaRounds || v > maxShaRounds {
			return nil, foreignFormat("SHA-crypt rounds")
		}
		rounds, rest = v, after
	}
	salt, want, ok := strings.Cut(rest, "$")
	if !ok || len(salt) > maxShaSalt || len(want) != length {
		return nil, foreignFormat("SHA-crypt salt or hash")
	}
	return func(pw []byte) bool {
		return subtle.ConstantTimeCompare(crypt.KeySHACrypt(h, pw, []byte(salt), rounds), []byte(want)) == 1
	}, nil
}

func parseBcrypt(text string) (func([]byte) bool, error) {
	cost, err := bcrypt.Cost([]byte(text))
	if err != nil || cost > maxBcryptCost || len(text) != 60 {
		return nil, foreignFormat("bcrypt hash, or its cost")
	}
	return func(pw []byte) bool { return bcrypt.CompareHashAndPassword([]byte(text), pw) == nil }, nil
}

// parseArgon2i reads the PHC string of the variant that Argon2id does not compute.
func parseArgon2i(text string) (func([]byte) bool, error) {
	rest, ok := strings.CutPrefix(text, "$argon2i$")
	if !ok {
		return nil, foreignFormat("argon2i prefix")
	}
	a, err := ParseArgon2id(argonScheme + rest)
	if err != nil {
		return nil, err
	}
	return func(pw []byte) bool { return a.matchesWith(argon2.Key, pw) }, nil
}

// parseDovecotPBKDF2 reads $1$salt$rounds$hash: HMAC-SHA-1, the salt as it is
// written, the hash in hexadecimal.
func parseDovecotPBKDF2(text string) (func([]byte) bool, error) {
	p := strings.Split(text, "$")
	if len(p) != 5 || p[0] != "" || p[1] != "1" || p[2] == "" {
		return nil, foreignFormat("PBKDF2 fields")
	}
	rounds, err := strconv.Atoi(p[3])
	if err != nil || rounds < 1 || rounds > maxPBKDF2Rounds {
		return nil, foreignFormat("PBKDF2 rounds")
	}
	want, err := hex.DecodeString(p[4])
	if err != nil || len(want) != sha1.Size {
		return nil, foreignFormat("PBKDF2 hash")
	}
	return func(pw []byte) bool {
		got, err := pbkdf2.Key(sha1.New, string(pw), []byte(p[2]), rounds, sha1.Size)
		return err == nil && hmac.Equal(got, want)
	}, nil
}

// parseSalted parses a digest of password and salt, followed by the salt.
func (f *Foreign) parseSalted(encoding string) (func([]byte) bool, error) {
	h, size := sha512.New, sha512.Size
	if f.scheme == "SSHA256" {
		h, size = sha256.New, sha256.Size
	}
	var b []byte
	var err error
	switch encoding {
	case "", "B64", "BASE64":
		b, err = base64.StdEncoding.Strict().DecodeString(f.text)
	case "HEX":
		b, err = hex.DecodeString(f.text)
	default:
		err = errors.New("encoding")
	}
	if err != nil || len(b) <= size || len(b) > size+maxSalt {
		return nil, foreignFormat(f.scheme + " hash")
	}
	f.text = base64.StdEncoding.EncodeToString(b)
	return func(pw []byte) bool {
		d := h()
		d.Write(pw)
		d.Write(b[size:])
		return hmac.Equal(d.Sum(nil), b[:size])
	}, nil
}

// parseDovecotScram parses iterations,salt,StoredKey,ServerKey into a Verifier.
func parseDovecotScram(text string) (Checker, error) {
	p := strings.Split(text, ",")
	if len(p) != 4 {
		return nil, foreignFormat("SCRAM-SHA-256 fields")
	}
	return Parse(scramScheme + "$" + p[0] + ":" + p[1] + "$" + p[2] + ":" + p[3])
}
