package alert

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"altmail.se/altmail/crypto/keyring"
)

// outageFile, in the data directory, holds a sealed Outage until the majority is back.
const outageFile = "outage"

// OutageStore keeps a node's Outage across restarts.
type OutageStore struct {
	Dir  string // the data directory
	Ring *keyring.Ring
}

// loadOutage returns the saved outage, or nil if there is none.
func (s *OutageStore) loadOutage() (*Outage, error) {
	sealed, err := os.ReadFile(filepath.Join(s.Dir, outageFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	plain, err := s.Ring.OpenRoot(keyring.KindRecord, []byte(outageFile), sealed)
	if err != nil {
		return nil, fmt.Errorf("unseal the outage: %w", err)
	}
	var o *Outage
	if err := json.Unmarshal(plain, &o); err != nil {
		return nil, fmt.Errorf("decode the outage: %w", err)
	}
	return o, nil
}

// saveOutage saves an outage, or with nil removes it. It does not sync: a lost note only repeats a
// mail.
func (s *OutageStore) saveOutage(o *Outage) error {
	path := filepath.Join(s.Dir, outageFile)
	if o == nil {
		err := os.Remove(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	plain, err := json.Marshal(o)
	if err != nil {
		return fmt.Errorf("encode the outage: %w", err)
	}
	sealed, err := s.Ring.SealRoot(keyring.KindRecord, []byte(outageFile), plain)
	if err != nil {
		return fmt.Errorf("seal the outage: %w", err)
	}
	return os.WriteFile(path, sealed, 0o600)
}
