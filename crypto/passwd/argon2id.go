package passwd

import (
	"context"
	"crypto/subtle"
	"encoding/base64"
	"fmt"
	"strings"

	"golang.org/x/crypto/argon2"
	"golang.org/x/sync/semaphore"
)

const (
	argonScheme       = "$argon2id$"
	maxArgonTime      = 32
	maxArgonMemoryKiB = 256 << 10
	maxArgonThreads   = 16
)

// Argon2id is an argon2id hash of a password, as other systems store them. It
// serves PLAIN only. It is immutable.
type Argon2id struct {
	time, memory uint32
	threads      uint8
	salt, hash   []byte
}

// Check reports whether pw is the password, in either spelling that another system may have hashed.
func (a *Argon2id) Check(pw []byte) bool { return matchImportedHash(pw, a.matches) }

func (a *Argon2id) matches(pw []byte) bool {
	return a.matchesWith(argon2.IDKey, pw)
}

// argonMemory bounds the KiB of all running checks. One for each core could exceed a node's memory.
var argonMemory = semaphore.NewWeighted(maxArgonMemoryKiB)

// argonVariant is argon2.IDKey or argon2.Key.
type argonVariant func(password, salt []byte, time, memory uint32, threads uint8, keyLen uint32) []byte

// matchesWith waits for the memory of a check, and reports whether pw has the hash.
func (a *Argon2id) matchesWith(derive argonVariant, pw []byte) bool {
	if argonMemory.Acquire(context.Background(), int64(a.memory)) != nil {
		return false // only a context that ends causes an error
	}
	defer argonMemory.Release(int64(a.memory))
	got := derive(pw, a.salt, a.time, a.memory, a.threads, uint32(len(a.hash)))
	return subtle.ConstantTimeCompare(got, a.hash) == 1
}

// Encode returns the hash in the PHC string format.
func (a *Argon2id) Encode() string {
	b64 := base64.RawStdEncoding.EncodeToString
	return fmt.Sprintf("%sv=%d$m=%d,t=%d,p=%d$%s$%s", argonScheme, argon2.Version,
		a.memory, a.time, a.threads, b64(a.salt), b64(a.hash))
}

// ParseArgon2id reads a PHC string. Parameters that would let a record take
// the machine down are refused.
func ParseArgon2id(s string) (*Argon2id, error) {
	bad := func(what string) (*Argon2id, error) { return nil, fmt.Errorf("%w: argon2id %s", ErrFormat, what) }
	if len(s) > maxEncoded {
		return bad("too long")
	}
	parts := strings.Split(s, "$")
	if len(parts) != 6 || parts[0] != "" || "$"+parts[1]+"$" != argonScheme {
		return bad("fields")
	}
	a := new(Argon2id)
	var version int
	if _, err := fmt.Sscanf(parts[2], "v=%d", &version); err != nil || version != argon2.Version {
		return bad("version")
	}
	if _, err := fmt.Sscanf(parts[3], "m=%d,t=%d,p=%d", &a.memory, &a.time, &a.threads); err != nil {
		return bad("parameters")
	}
	timeOK := a.time >= 1 && a.time <= maxArgonTime
	memoryOK := a.memory >= 8*uint32(a.threads) && a.memory <= maxArgonMemoryKiB
	threadsOK := a.threads >= 1 && a.threads <= maxArgonThreads
	if !timeOK || !memoryOK || !threadsOK {
		return bad("parameters out of bounds")
	}
	strict := base64.RawStdEncoding.Strict()
	var err error
	a.salt, err = strict.DecodeString(parts[4])
	if err != nil || len(a.salt) < minSalt || len(a.salt) > maxSalt {
		return bad("salt")
	}
	a.hash, err = strict.DecodeString(parts[5])
	if err != nil || len(a.hash) < 16 || len(a.hash) > 64 {
		return bad("hash")
	}
	if a.Encode() != s {
		return bad("not in canonical form")
	}
	return a, nil
}
