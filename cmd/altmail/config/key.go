package config

// The values of key.source that a running node can switch between.
const (
	SourcePeers = "peers"
	SourceFile  = "file"
)

// PeersPlace describes where the unlock key is with SourcePeers.
const PeersPlace = "the other members"

// KeyPlace describes for an operator where the unlock key is.
func (c *Config) KeyPlace() string {
	switch c.Key.Source {
	case "passphrase":
		return "the passphrase"
	case "credential":
		return "the credential " + c.Key.Credential
	case SourcePeers:
		return PeersPlace
	}
	return c.Key.File
}
