package keyring

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/crypto/argon2"
)

// Method says how a keyring's unlock key is made; it is in the keyring's
// header. Frozen.
type Method byte

// The methods.
const (
	MethodKey      Method = 1 // 32 random bytes, used as they are
	MethodArgon2id Method = 2 // a passphrase through argon2id (RFC 9106)
)

func (m Method) String() string {
	switch m {
	case MethodKey:
		return "key file"
	case MethodArgon2id:
		return "passphrase"
	}
	return fmt.Sprintf("method %d", byte(m))
}

// Params are the public inputs of the unlock key, kept in the keyring's
// header. For MethodKey all but the salt are zero and the salt is not used.
type Params struct {
	Salt      [16]byte
	Time      uint32 // passes
	MemoryKiB uint32
	Threads   uint8
}

// New keyrings use the second recommendation of RFC 9106 section 4 with more memory: a
// node pays the cost once per start, an attacker for every guess.
const (
	argonTime      = 3
	argonMemoryKiB = 256 << 10
	argonThreads   = 2

	// Limits on the header's parameters, which are used before they can be
	// authenticated.
	maxArgonTime      = 64
	maxArgonMemoryKiB = 2 << 20
	maxArgonThreads   = 64

	maxKeyFile    = 4096
	maxPassphrase = 4096
)

func (p Params) check(m Method) error {
	if m != MethodArgon2id {
		return nil
	}
	timeOK := p.Time >= 1 && p.Time <= maxArgonTime
	memoryOK := p.MemoryKiB >= 8 && p.MemoryKiB <= maxArgonMemoryKiB
	threadsOK := p.Threads >= 1 && p.Threads <= maxArgonThreads
	if !timeOK || !memoryOK || !threadsOK {
		return fmt.Errorf("%w: argon2id parameters out of bounds", ErrDamaged)
	}
	return nil
}

// Source gives the key that opens a keyring file. An implementation wraps
// ErrKeySource when it has none to give.
type Source interface {
	Method() Method
	// UnlockKey returns the key for a keyring with these parameters. It may
	// wait for a person or a peer.
	UnlockKey(Params) ([KeySize]byte, error)
}

// FileSource reads the unlock key from a file of 32 bytes, raw or as 64
// hexadecimal digits, that only its owner may read.
type FileSource struct{ Path string }

// Method returns MethodKey.
func (FileSource) Method() Method { return MethodKey }

// UnlockKey reads the file.
func (s FileSource) UnlockKey(Params) ([KeySize]byte, error) { return readKeyFile(s.Path, true) }

// KeySource is an unlock key held in memory.
type KeySource [KeySize]byte

// Method returns MethodKey.
func (KeySource) Method() Method { return MethodKey }

// UnlockKey returns the key.
func (s KeySource) UnlockKey(Params) ([KeySize]byte, error) { return s, nil }

// CredentialSource reads the unlock key from a systemd credential: the file
// Name in the directory that the service manager names in
// $CREDENTIALS_DIRECTORY (systemd.exec(5)).
type CredentialSource struct{ Name string }

// Method returns MethodKey.
func (CredentialSource) Method() Method { return MethodKey }

// UnlockKey reads the credential. Its mode is not looked at: the service
// manager grants access by an ACL, which shows as group bits.
func (s CredentialSource) UnlockKey(Params) ([KeySize]byte, error) {
	dir := os.Getenv("CREDENTIALS_DIRECTORY")
	if dir == "" {
		return [KeySize]byte{}, fmt.Errorf(
			"%w: no $CREDENTIALS_DIRECTORY: not started by systemd with LoadCredential", ErrKeySource)
	}
	if s.Name == "" || s.Name != filepath.Base(s.Name) || s.Name == "." || s.Name == ".." {
		return [KeySize]byte{}, fmt.Errorf(
			"%w: %q is not a valid credential name; check key.credential", ErrKeySource, s.Name)
	}
	return readKeyFile(filepath.Join(dir, s.Name), false)
}

// PassphraseSource makes the unlock key from a passphrase.
type PassphraseSource struct {
	// Read returns the passphrase, from a terminal for instance. The bytes
	// are cleared after use.
	Read func() ([]byte, error)
}

// Method returns MethodArgon2id.
func (PassphraseSource) Method() Method { return MethodArgon2id }

// UnlockKey asks for the passphrase and derives the key: about a second of
// work in MemoryKiB of memory.
func (s PassphraseSource) UnlockKey(p Params) (key [KeySize]byte, err error) {
	if s.Read == nil {
		return key, fmt.Errorf("%w: no way to ask for a passphrase", ErrKeySource)
	}
	pw, err := s.Read()
	if err != nil {
		return key, fmt.Errorf("%w: passphrase: %w", ErrKeySource, err)
	}
	defer clear(pw)
	if len(pw) == 0 {
		return key, fmt.Errorf("%w: empty passphrase", ErrKeySource)
	}
	if len(pw) > maxPassphrase {
		return key, fmt.Errorf("%w: passphrase longer than %d bytes", ErrKeySource, maxPassphrase)
	}
	copy(key[:], argon2.IDKey(pw, p.Salt[:], p.Time, p.MemoryKiB, p.Threads, KeySize))
	return key, nil
}

// readKeyFile reads a key file. It checks the mode on the open file, so the file
// cannot be swapped between check and read.
func readKeyFile(path string, private bool) (key [KeySize]byte, err error) {
	f, err := os.Open(path)
	if err != nil {
		return key, fmt.Errorf("%w: %w", ErrKeySource, err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return key, fmt.Errorf("%w: %w", ErrKeySource, err)
	}
	if !info.Mode().IsRegular() {
		return key, fmt.Errorf("%w: %s is not a regular file", ErrKeySource, path)
	}
	if private && info.Mode().Perm()&0o077 != 0 {
		return key, fmt.Errorf("%w: %w: %s has mode %04o", ErrKeySource, ErrKeyFileMode, path, info.Mode().Perm())
	}
	b, err := io.ReadAll(io.LimitReader(f, maxKeyFile+1))
	defer clear(b)
	if err != nil {
		return key, fmt.Errorf("%w: read %s: %w", ErrKeySource, path, err)
	}
	if !parseKey(&key, b) {
		return [KeySize]byte{}, fmt.Errorf("%w: %s is neither 32 bytes nor 64 hexadecimal digits", ErrKeySource, path)
	}
	return key, nil
}

// parseKey reads 32 raw bytes, or 64 hexadecimal digits with optional surrounding
// white space. It rejects an all-zero key, which indicates an unwritten file.
func parseKey(key *[KeySize]byte, b []byte) bool {
	if len(b) == KeySize {
		copy(key[:], b)
		return *key != [KeySize]byte{}
	}
	digits := []byte(strings.TrimSpace(string(b)))
	defer clear(digits)
	if len(digits) != hex.EncodedLen(KeySize) {
		return false
	}
	if _, err := hex.Decode(key[:], digits); err != nil {
		return false
	}
	return *key != [KeySize]byte{}
}

// CreateFileKey durably creates a key file of mode 0600 with a random key in
// hexadecimal. It replaces only an empty file, which an interrupted call can leave
// behind.
func CreateFileKey(path string) error {
	key, err := newKey()
	if err != nil {
		return err
	}
	defer clear(key[:])
	return WriteFileKey(path, &key)
}

// WriteFileKey is like CreateFileKey but writes the given key.
func WriteFileKey(path string, key *[KeySize]byte) error {
	f, err := createKeyFile(path)
	if err != nil {
		return err
	}
	text := hex.AppendEncode(nil, key[:])
	text = append(text, '\n')
	defer clear(text)
	// An incomplete key file must not stay behind.
	discard := func(cause error) error {
		return fmt.Errorf("create key file: %w", errors.Join(cause, os.Remove(path)))
	}
	if err := writeAndClose(f, text); err != nil {
		return discard(err)
	}
	if err := (diskFS{}).SyncDir(filepath.Dir(path)); err != nil {
		return discard(err)
	}
	return nil
}

// createKeyFile creates a file that only its owner can read. It takes over an empty regular
// file, and returns ErrExists for anything else at the path.
func createKeyFile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err == nil {
		return f, nil
	}
	if !errors.Is(err, fs.ErrExist) {
		return nil, fmt.Errorf("create key file: %w", err)
	}
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() || info.Size() > 0 {
		return nil, fmt.Errorf("%w: %s", ErrExists, path)
	}
	f, err = os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("create key file: %w", err)
	}
	if err := f.Chmod(0o600); err != nil {
		return nil, fmt.Errorf("create key file: %w", errors.Join(err, f.Close()))
	}
	return f, nil
}

// SameDevice reports whether two paths are on one file system. A key stored beside its
// data gives no protection when the disk is stolen.
func SameDevice(a, b string) (bool, error) {
	var dev [2]uint64
	for i, p := range []string{a, b} {
		var st syscall.Stat_t
		if err := syscall.Stat(p, &st); err != nil {
			return false, &fs.PathError{Op: "stat", Path: p, Err: err}
		}
		dev[i] = uint64(st.Dev)
	}
	return dev[0] == dev[1], nil
}

// NewUnlockKey makes an unlock key.
func NewUnlockKey() ([KeySize]byte, error) { return newKey() }
