package keyring

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"
)

// The layout of the keyring file; see docs/formats/crypto.md. Frozen.
const (
	fileMagic   = "altmail-keyring\n"
	fileVersion = 5

	offVersion = 16
	offMethod  = 17
	offThreads = 18
	offZero    = 19
	offTime    = 20
	offMemory  = 24
	offSalt    = 28
	offCheck   = 44
	offNonce   = 60
	offBody    = offNonce + chacha20poly1305.NonceSizeX // 84

	crcSize = 4
	// recordHeaderSize covers the kind and the length that each record begins with.
	recordHeaderSize = 1 + 4
	// maxFile limits the bytes read before authentication.
	maxFile = 16 << 20
)

// The records inside. Frozen; a version that does not know one must not open
// the ring, since it would drop the record at the next write.
const (
	recRoot        = 1 // epoch, key
	recCurrentRoot = 2 // epoch
	recIndexKey    = 3 // key
	recLogKey      = 4 // epoch, key
	recFileKey     = 5 // epoch, key
	recIdentity    = 6 // length of private key, private key, certificate
	recFact        = 7 // length of name, name, value
)

var crcTable = crc32.MakeTable(crc32.Castagnoli)

// unlock holds the unlock key and the header fields used to derive it.
type unlock struct {
	method Method
	params Params
	key    [KeySize]byte
}

func (u *unlock) subkeys() (seal [KeySize]byte, check [16]byte, err error) {
	seal, err = deriveKey(&u.key, "altmail keyring file 1")
	if err != nil {
		return seal, check, err
	}
	ck, err := deriveKey(&u.key, "altmail keyring check 1")
	if err != nil {
		return seal, check, err
	}
	m := hmac.New(sha256.New, ck[:])
	m.Write(u.params.Salt[:])
	copy(check[:], m.Sum(nil))
	return seal, check, nil
}

// encodeFile seals the contents into the file's bytes.
func encodeFile(c *contents, u *unlock, nonce *[chacha20poly1305.NonceSizeX]byte) ([]byte, error) {
	sealKey, check, err := u.subkeys()
	if err != nil {
		return nil, err
	}
	aead, err := chacha20poly1305.NewX(sealKey[:])
	if err != nil {
		return nil, err
	}
	b := make([]byte, offBody)
	copy(b, fileMagic)
	b[offVersion] = fileVersion
	b[offMethod] = byte(u.method)
	b[offThreads] = u.params.Threads
	binary.BigEndian.PutUint32(b[offTime:], u.params.Time)
	binary.BigEndian.PutUint32(b[offMemory:], u.params.MemoryKiB)
	copy(b[offSalt:], u.params.Salt[:])
	copy(b[offCheck:], check[:])
	copy(b[offNonce:], nonce[:])
	plain := c.encode()
	b = aead.Seal(b, nonce[:], plain, b[:offBody:offBody])
	clear(plain)
	if len(b)+crcSize > maxFile {
		return nil, fmt.Errorf("%w: keyring of %d bytes", ErrTooLarge, len(b))
	}
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, crcTable)), nil
}

// IsDevelopmentFormat reports whether path is an intact keyring file of a format that only
// development builds write. It needs no key and writes nothing. It returns false for a file
// that it cannot read; Open reports why.
func IsDevelopmentFormat(path string) bool {
	b, err := os.ReadFile(path)
	if err != nil || len(b) < offBody+crcSize || string(b[:len(fileMagic)]) != fileMagic {
		return false
	}
	return b[offVersion] < fileVersion && hasValidChecksum(b)
}

func hasValidChecksum(file []byte) bool {
	end := len(file) - crcSize
	return crc32.Checksum(file[:end], crcTable) == binary.BigEndian.Uint32(file[end:])
}

// parseFileHeader checks the frame of a keyring file and returns how its unlock key is derived.
// The key itself is not set.
func parseFileHeader(b []byte) (*unlock, error) {
	if len(b) > maxFile {
		return nil, fmt.Errorf("%w: keyring file larger than %d bytes", ErrDamaged, maxFile)
	}
	if len(b) < offBody+boxTagSize+crcSize || string(b[:len(fileMagic)]) != fileMagic {
		return nil, fmt.Errorf("%w: not a keyring file", ErrDamaged)
	}
	if v := b[offVersion]; v != fileVersion {
		return nil, fmt.Errorf("%w: keyring file of version %d", ErrVersion, v)
	}
	if !hasValidChecksum(b) {
		return nil, fmt.Errorf("%w: wrong checksum in the keyring file", ErrDamaged)
	}
	u := &unlock{
		method: Method(b[offMethod]),
		params: Params{
			Salt:      [16]byte(b[offSalt:]),
			Time:      binary.BigEndian.Uint32(b[offTime:]),
			MemoryKiB: binary.BigEndian.Uint32(b[offMemory:]),
			Threads:   b[offThreads],
		},
	}
	if b[offZero] != 0 {
		return nil, fmt.Errorf("%w: keyring header", ErrVersion)
	}
	if u.method != MethodKey && u.method != MethodArgon2id {
		return nil, fmt.Errorf("%w: keyring unlocked by %v", ErrVersion, u.method)
	}
	return u, nil
}

// decodeFile decrypts and parses the file. The checksum distinguishes damage from a
// wrong key; the seal authenticates the contents.
func decodeFile(b []byte, src Source) (*contents, *unlock, error) {
	u, err := parseFileHeader(b)
	if err != nil {
		return nil, nil, err
	}
	if u.method != src.Method() {
		return nil, nil, fmt.Errorf("%w: the keyring is unlocked by a %v, not by a %v; check key.source",
			ErrWrongKey, u.method, src.Method())
	}
	if err := u.params.check(u.method); err != nil {
		return nil, nil, err
	}

	u.key, err = src.UnlockKey(u.params)
	if err != nil {
		return nil, nil, err
	}
	sealKey, check, err := u.subkeys()
	if err != nil {
		return nil, nil, err
	}
	if !hmac.Equal(check[:], b[offCheck:offCheck+len(check)]) {
		return nil, nil, fmt.Errorf("%w: %v does not open the keyring", ErrWrongKey, u.method)
	}
	aead, err := chacha20poly1305.NewX(sealKey[:])
	if err != nil {
		return nil, nil, err
	}
	plain, err := aead.Open(nil, b[offNonce:offBody], b[offBody:len(b)-crcSize], b[:offBody])
	if err != nil {
		return nil, nil, fmt.Errorf("%w: cannot decrypt the keyring file", ErrDamaged)
	}
	defer clear(plain)
	c, err := decodeContents(plain)
	if err != nil {
		return nil, nil, err
	}
	return c, u, nil
}

func newNonce() (n [chacha20poly1305.NonceSizeX]byte, err error) {
	if _, err = rand.Read(n[:]); err != nil {
		return n, fmt.Errorf("random nonce: %w", err)
	}
	return n, nil
}

// encode returns the records in a fixed order.
func (c *contents) encode() []byte {
	var b []byte
	addRecord := func(kind byte, parts ...[]byte) {
		n := 0
		for _, p := range parts {
			n += len(p)
		}
		b = append(b, kind)
		b = binary.BigEndian.AppendUint32(b, uint32(n))
		for _, p := range parts {
			b = append(b, p...)
		}
	}
	u32 := func(n uint32) []byte { return binary.BigEndian.AppendUint32(nil, n) }
	addKeys := func(kind byte, keys map[Epoch]*[KeySize]byte) {
		for _, e := range slices.Sorted(maps.Keys(keys)) {
			addRecord(kind, u32(uint32(e)), keys[e][:])
		}
	}
	addKeys(recRoot, c.roots)
	if c.currentRoot != 0 {
		addRecord(recCurrentRoot, u32(uint32(c.currentRoot)))
	}
	if c.index != nil {
		addRecord(recIndexKey, c.index[:])
	}
	addKeys(recLogKey, c.logKeys)
	addKeys(recFileKey, c.fileKeys)
	if c.identityKey != nil {
		addRecord(recIdentity, u32(uint32(len(c.identityKey))), c.identityKey, c.identityCert)
	}
	for _, name := range slices.Sorted(maps.Keys(c.facts)) {
		addRecord(recFact, []byte{byte(len(name))}, []byte(name), c.facts[name])
	}
	return b
}

// decodeContents parses the records. They are authenticated, so an unexpected record
// means an unknown format or a bug.
func decodeContents(b []byte) (*contents, error) {
	c := newContents()
	for len(b) > 0 {
		if len(b) < recordHeaderSize {
			return nil, recordError("cut short")
		}
		kind := b[0]
		size := uint64(binary.BigEndian.Uint32(b[1:]))
		b = b[recordHeaderSize:]
		if size > uint64(len(b)) {
			return nil, recordError("longer than the file")
		}
		if err := c.decodeRecord(kind, b[:size]); err != nil {
			return nil, err
		}
		b = b[size:]
	}

	usesRoots := c.currentRoot != 0 || len(c.roots) > 0
	if usesRoots && c.roots[c.currentRoot] == nil {
		return nil, recordError("current root is not among the roots")
	}
	if len(c.logKeys) == 0 || len(c.fileKeys) == 0 {
		return nil, recordError("no log or file key")
	}
	return c, nil
}

// decodeRecord adds one record to c. It keeps no reference to rec.
func (c *contents) decodeRecord(kind byte, rec []byte) error {
	switch kind {
	case recRoot:
		return decodeKeyRecord(c.roots, rec)
	case recLogKey:
		return decodeKeyRecord(c.logKeys, rec)
	case recFileKey:
		return decodeKeyRecord(c.fileKeys, rec)
	case recCurrentRoot:
		if len(rec) != 4 || c.currentRoot != 0 {
			return recordError("current root")
		}
		c.currentRoot = Epoch(binary.BigEndian.Uint32(rec))
	case recIndexKey:
		if len(rec) != KeySize || c.index != nil {
			return recordError("index key")
		}
		key := [KeySize]byte(rec)
		c.index = &key
	case recIdentity:
		if len(rec) < 4 || c.identityKey != nil {
			return recordError("identity")
		}
		keySize := uint64(binary.BigEndian.Uint32(rec))
		rec = rec[4:]
		if keySize == 0 || keySize > uint64(len(rec)) {
			return recordError("length of private key")
		}
		c.identityKey = slices.Clone(rec[:keySize])
		c.identityCert = slices.Clone(rec[keySize:])
	case recFact:
		if len(rec) < 1 || int(rec[0]) > len(rec)-1 {
			return recordError("fact")
		}
		nameEnd := 1 + int(rec[0])
		name := string(rec[1:nameEnd])
		if _, ok := c.facts[name]; ok {
			return recordError("fact twice")
		}
		c.facts[name] = append([]byte{}, rec[nameEnd:]...)
	default:
		return fmt.Errorf("%w: keyring record of kind %d", ErrVersion, kind)
	}
	return nil
}

// decodeKeyRecord adds a record that holds an epoch and its key to keys.
func decodeKeyRecord(keys map[Epoch]*[KeySize]byte, rec []byte) error {
	if len(rec) != 4+KeySize {
		return recordError("length of key")
	}
	epoch := Epoch(binary.BigEndian.Uint32(rec))
	if epoch == 0 || keys[epoch] != nil {
		return recordError("key epoch")
	}
	key := [KeySize]byte(rec[4:])
	keys[epoch] = &key
	return nil
}

func recordError(what string) error {
	return fmt.Errorf("%w: keyring record: %s", ErrDamaged, what)
}
