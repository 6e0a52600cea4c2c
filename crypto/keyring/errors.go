package keyring

import "errors"

var (
	// ErrNoKeyring is returned by Open when there is no keyring file.
	ErrNoKeyring = errors.New("no keyring file")
	// ErrExists is returned by Create and CreateFileKey rather than replacing
	// a file.
	ErrExists = errors.New("the key or keyring file already exists")
	// ErrWrongKey means that the bytes are intact but were sealed under another key.
	ErrWrongKey = errors.New("wrong key")
	// ErrDamaged means that sealed bytes were cut or altered, or belong to
	// another account, kind or object than the one they were opened for.
	ErrDamaged = errors.New("damaged key or sealed data")
	// ErrVersion means that the bytes have a format that is unknown.
	ErrVersion = errors.New("unknown key format; upgrade altmail")
	// ErrNoEpoch means that the key epoch a value names is not held here.
	ErrNoEpoch = errors.New("key not found in this node's keyring")
	// ErrEpochInUse is returned when the epoch to drop is the current one.
	ErrEpochInUse = errors.New("the current key cannot be removed")
	// ErrConflict means that a key is held already with another value.
	ErrConflict = errors.New("the keyring has a different key for this epoch")
	// ErrNoRoot means that this node holds no root key yet.
	ErrNoRoot = errors.New("the keyring has no root key")
	// ErrKeySource means that a Source could not give an unlock key.
	ErrKeySource = errors.New("unlock key not available")
	// ErrKeyFileMode means that others than the owner may read a key file.
	ErrKeyFileMode = errors.New("the key file is open to group or others (run chmod 600 on it)")
	// ErrTooLarge is returned for a name or value beyond the stated limits.
	ErrTooLarge = errors.New("keyring entry too large")
	// ErrClosed is returned after Close.
	ErrClosed = errors.New("the keyring is closed")
	// ErrLocked means that a value opens only with its account's LockKey.
	ErrLocked = errors.New("the mail is locked with the account's password")
	// ErrSlot means that an account's content key is of a kind that this
	// version cannot use.
	ErrSlot = errors.New("unsupported kind of account key; upgrade altmail")
)
