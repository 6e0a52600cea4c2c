package sendmail

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// keysName names the spoolKeys in the keyring.
	keysName = "sendmail-spool"
	// The spool has two copies of them, which open the kept mail after the data directory was wiped
	// and the node has joined again. rootCopyFile is sealed under the root key, and can be written
	// without a majority. wrappedCopyFile is encrypted to one of the cluster's wrappingKeys, and
	// outlasts a rotation of the root key.
	rootCopyFile    = "private-keys"
	wrappedCopyFile = "private-keys.age"
	// wrappingRecord names the cluster's record that holds the wrappingKeys.
	wrappingRecord = "sendmail/wrapping-keys"
	// maxWrappingKeys is the number of root keys for which that record has a key.
	maxWrappingKeys = 100
)

// spoolKeys are the private keys of the spool. The JSON names are frozen.
type spoolKeys struct {
	// Keys has the published key and then the one before it, which a sender may just have read.
	Keys []string  `json:"keys"`
	Made time.Time `json:"made"`
}

// wrappingKeys are age identities, one for each epoch of the root key. A former member therefore
// cannot open a copy that was made after the next rotation. Unlike root keys, former wrapping keys
// are kept, because a host that was away during a rotation still has its copy under one of them.
type wrappingKeys map[keyring.Epoch]string

// addKey makes the key of an epoch unless it exists, and drops the oldest beyond maxWrappingKeys.
func (w *wrappingKeys) addKey(root keyring.Epoch) error {
	if (*w)[root] != "" {
		return nil
	}
	key, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	if *w == nil {
		*w = wrappingKeys{}
	}
	if len(*w) >= maxWrappingKeys {
		epochs := slices.Sorted(maps.Keys(*w))
		delete(*w, epochs[0])
	}
	(*w)[root] = key.String()
	return nil
}

// loadKeys takes the keys from the keyring or else from their copy under the root key, or makes the
// first one. It needs no majority. If only the wrapped copy is left, it withdraws the published key
// until adoptWrappedCopy has shown whether this cluster can open that.
func (p *Pickup) loadKeys() error {
	stored, err := p.findStoredKeys()
	if err != nil {
		return err
	}
	if stored != nil {
		err = p.adoptKeys(stored)
		if err != nil {
			return err
		}
		return p.publishKey()
	}
	_, err = os.Stat(filepath.Join(p.Spool, wrappedCopyFile))
	if err == nil {
		return os.RemoveAll(filepath.Join(p.Spool, keyFile))
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	err = p.makeKey()
	if err != nil {
		return err
	}
	return p.publishKey()
}

// findStoredKeys returns the JSON of the keys, or nil if the keyring neither has them nor opens
// their copy.
func (p *Pickup) findStoredKeys() ([]byte, error) {
	stored, ok := p.Ring.Get(keysName)
	if ok {
		return stored, nil
	}
	sealed, err := os.ReadFile(filepath.Join(p.Spool, rootCopyFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	stored, err = p.Ring.OpenRoot(keyring.KindRecord, []byte(keysName), sealed)
	if err != nil {
		p.Log.Info("the keys of the spool of local mail are sealed under another root key", "spool", p.Spool, "err", err)
		return nil, nil
	}
	return stored, nil
}

// adoptWrappedCopy gives a node with a new keyring the keys from the wrapped copy. It makes a new
// key if this cluster cannot open the copy.
func (p *Pickup) adoptWrappedCopy(ctx context.Context) error {
	sealed, err := os.ReadFile(filepath.Join(p.Spool, wrappedCopyFile))
	if err != nil {
		return err
	}
	// A node that has just joined may not have the record yet, and negative answers need a read
	// index (H8).
	err = p.Server.Lookup.SyncDirectory(ctx)
	if err != nil {
		return err
	}
	wrapping, err := lookup.ReadRecord[wrappingKeys](p.Server.Lookup, wrappingRecord)
	if err != nil {
		return err
	}
	stored, err := decryptWithKeys(slices.Collect(maps.Values(wrapping)), sealed)
	if err != nil {
		p.Log.Warn("could not open the former keys of the spool of local mail", "spool", p.Spool, "err", err)
		return p.makeKey()
	}
	return p.adoptKeys(stored)
}

func (p *Pickup) adoptKeys(stored []byte) error {
	var keys spoolKeys
	err := json.Unmarshal(stored, &keys)
	if err != nil {
		return fmt.Errorf("decode the spool's keys: %w", err)
	}
	return p.storeKeys(keys)
}

// makeKey makes a new key, and forgets the oldest. That erases what the blocks of removed files
// still hold, so that deleted mail leaves the disk in time (P6). The newest key must have been
// published, or senders still use the oldest.
func (p *Pickup) makeKey() error {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	keys := spoolKeys{Keys: []string{key.String()}, Made: time.Now()}
	if len(p.keys.Keys) > 0 {
		keys.Keys = append(keys.Keys, p.keys.Keys[0])
	}
	return p.storeKeys(keys)
}

func (p *Pickup) storeKeys(keys spoolKeys) error {
	stored, err := json.Marshal(keys)
	if err != nil {
		return err
	}
	err = p.Ring.Put(keysName, stored)
	if err != nil {
		return err
	}
	p.keys = keys
	p.securedUnder = 0
	return nil
}

// secureKeys writes both copies of the keys and publishes the newest. It does nothing if neither
// they nor the root key have changed since it last succeeded.
func (p *Pickup) secureKeys(ctx context.Context) error {
	root := p.Ring.CurrentRoot()
	if p.securedUnder == root {
		return nil
	}
	err := p.publishKey()
	if err != nil {
		return err
	}
	wrappingKey, err := p.findWrappingKey(ctx, root)
	if err != nil {
		return fmt.Errorf("get the cluster's key for spools: %w", err)
	}
	err = p.writeWrappedCopy(wrappingKey)
	if err != nil {
		return fmt.Errorf("copy the keys to the spool: %w", err)
	}
	p.securedUnder = root
	return nil
}

// findWrappingKey returns the wrapping key of an epoch. Only the first node to ask needs a majority.
func (p *Pickup) findWrappingKey(ctx context.Context, root keyring.Epoch) (*age.X25519Identity, error) {
	known, err := lookup.ReadRecord[wrappingKeys](p.Server.Lookup, wrappingRecord)
	if err != nil {
		return nil, err
	}
	key := known[root]
	if key != "" {
		return age.ParseX25519Identity(key)
	}
	err = commit.ChangeRecord(ctx, p.Server.Commit, wrappingRecord, func(w *wrappingKeys) error {
		err := w.addKey(root)
		key = (*w)[root]
		return err
	})
	if err != nil {
		return nil, err
	}
	return age.ParseX25519Identity(key)
}

func (p *Pickup) writeWrappedCopy(wrappingKey *age.X25519Identity) error {
	var sealed bytes.Buffer
	w, err := age.Encrypt(&sealed, wrappingKey.Recipient())
	if err != nil {
		return err
	}
	err = json.NewEncoder(w).Encode(p.keys)
	if err != nil {
		return err
	}
	err = w.Close()
	if err != nil {
		return err
	}
	return p.overwriteCopy(wrappedCopyFile, sealed.Bytes())
}

func (p *Pickup) writeRootCopy() error {
	stored, err := json.Marshal(p.keys)
	if err != nil {
		return err
	}
	sealed, err := p.Ring.SealRoot(keyring.KindRecord, []byte(keysName), stored)
	if err != nil {
		return err
	}
	return p.overwriteCopy(rootCopyFile, sealed)
}

// overwriteCopy writes over the former copy in place, so that no free block keeps a forgotten key.
// Deleted mail must leave the disk in time (P6).
func (p *Pickup) overwriteCopy(name string, sealed []byte) error {
	f, err := os.OpenFile(filepath.Join(p.Spool, name), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(int64(len(sealed))), fillFile(f, sealed, 0o600), f.Close())
}

// publishKey offers the newest key to senders, once the spool has its copy under the root key.
func (p *Pickup) publishKey() error {
	err := p.writeRootCopy()
	if err != nil {
		return fmt.Errorf("copy the keys to the spool: %w", err)
	}
	key, err := age.ParseX25519Identity(p.keys.Keys[0])
	if err != nil {
		return err
	}
	path := filepath.Join(p.Spool, keyFile)
	f, err := os.Create(path + ".new")
	if err != nil {
		return err
	}
	err = errors.Join(fillFile(f, []byte(key.Recipient().String()+"\n"), 0o644), f.Close())
	if err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

// decryptWithKeys decrypts a file that is encrypted to one of the given age identities.
func decryptWithKeys(keys []string, sealed []byte) ([]byte, error) {
	var identities []age.Identity
	for _, text := range keys {
		identity, err := age.ParseX25519Identity(text)
		if err != nil {
			return nil, err
		}
		identities = append(identities, identity)
	}
	r, err := age.Decrypt(bytes.NewReader(sealed), identities...)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}
