package sendmail

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/crypto/keyring"
)

const (
	// keysName names the spoolKeys in the keyring.
	keysName = "sendmail-spool"
	// keysCopyFile is their copy in the spool, sealed under the cluster's root key. It opens the kept
	// mail after the data directory was wiped and the node has joined again.
	keysCopyFile = "private-keys"
)

// spoolKeys are the private keys of the spool. The JSON names are frozen.
type spoolKeys struct {
	// Keys has the published key and then the one before it, which a sender may just have read.
	Keys []string  `json:"keys"`
	Made time.Time `json:"made"`
}

// loadKeys takes the keys from the keyring or else from their copy, or makes the first one.
func (p *Pickup) loadKeys() (err error) {
	stored, ok := p.Ring.Get(keysName)
	if !ok {
		stored, err = p.adoptCopy()
		if err != nil {
			return err
		}
	}
	if stored == nil {
		return p.replaceKey()
	}
	err = json.Unmarshal(stored, &p.keys)
	if err != nil {
		return err
	}
	return p.publishKey()
}

// adoptCopy puts the copy of the keys into the keyring and returns it. It returns nil if the spool
// has no copy that this cluster can open.
func (p *Pickup) adoptCopy() ([]byte, error) {
	sealed, err := os.ReadFile(filepath.Join(p.Spool, keysCopyFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	stored, err := p.Ring.OpenRoot(keyring.KindRecord, []byte(keysName), sealed)
	if err != nil {
		p.Log.Warn("could not open the former keys of the spool of local mail", "spool", p.Spool, "err", err)
		return nil, nil
	}
	return stored, p.Ring.Put(keysName, stored)
}

// copyKeys seals the keys under the current root key. It overwrites the former copy in place, so
// that no free block keeps a forgotten key (P6).
func (p *Pickup) copyKeys() error {
	root := p.Ring.CurrentRoot()
	stored, err := json.Marshal(p.keys)
	if err != nil {
		return err
	}
	sealed, err := p.Ring.SealRoot(keyring.KindRecord, []byte(keysName), stored)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(p.Spool, keysCopyFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	err = errors.Join(f.Truncate(int64(len(sealed))), fillFile(f, sealed, 0o600), f.Close())
	if err != nil {
		return err
	}
	p.copiedUnder = root
	return nil
}

// replaceKey makes a new key, and forgets the oldest. That erases what the blocks of removed files
// still hold (P6).
func (p *Pickup) replaceKey() error {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	keys := spoolKeys{Keys: []string{key.String()}, Made: time.Now()}
	if len(p.keys.Keys) > 0 {
		// If the last attempt failed to publish its key, senders still use the one that would be forgotten.
		err = p.publishKey()
		if err != nil {
			return err
		}
		keys.Keys = append(keys.Keys, p.keys.Keys[0])
	}
	stored, err := json.Marshal(keys)
	if err != nil {
		return err
	}
	err = p.Ring.Put(keysName, stored)
	if err != nil {
		return err
	}
	p.keys = keys
	return p.publishKey()
}

// publishKey offers the newest key to senders, once the spool has its copy.
func (p *Pickup) publishKey() error {
	err := p.copyKeys()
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
