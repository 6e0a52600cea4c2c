package config

import (
	"fmt"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

// CheckDataFormat returns mailstore.ErrFormat if the data directory has another format. The version
// of the keyring file marks the format of the whole directory. Load calls CheckDataFormat, so no
// command writes to such a directory.
func (c *Config) CheckDataFormat() error {
	if keyring.IsDevelopmentFormat(c.KeyringPath()) {
		return fmt.Errorf("%s %w", c.DataDir, mailstore.ErrFormat)
	}
	return nil
}
