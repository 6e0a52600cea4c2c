package config

import "path/filepath"

// KeyringPath returns the path of the node's keyring.
func (c *Config) KeyringPath() string { return filepath.Join(c.DataDir, "keyring") }

// AdminSocket returns the path of the admin socket.
func (c *Config) AdminSocket() string {
	if c.Admin.Socket != "" {
		return c.Admin.Socket
	}
	return filepath.Join(c.DataDir, "admin.sock")
}

// GroupsDir returns the directory of the Raft logs.
func (c *Config) GroupsDir() string { return filepath.Join(c.DataDir, "groups") }

// StateDir returns the directory of the state database.
func (c *Config) StateDir() string { return filepath.Join(c.DataDir, "state") }

// DamagedStateDir returns the directory to which a damaged state is moved.
func (c *Config) DamagedStateDir() string { return c.StateDir() + ".damaged" }

// SearchDir returns the directory of the search index.
func (c *Config) SearchDir() string { return filepath.Join(c.DataDir, "search") }

// BodyDir returns the directory of the body store.
func (c *Config) BodyDir() string { return filepath.Join(c.DataDir, "bodies") }
