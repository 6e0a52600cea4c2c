package lookup

import "errors"

// SettingsRemote begins the names of the settings that describe other mail domains.
// Each is sealed under the root key as keyring.KindRemote, bound to its name. Frozen.
const SettingsRemote = "remote/"

// Setting returns the sealed value of a setting of the cluster as this node
// knows it; nil: there is none.
func (r *Reader) Setting(name string) ([]byte, error) {
	snap := r.cfg.Directory.Read()
	row, _, err := snap.Setting(name)
	return row.Value, errors.Join(err, snap.Close())
}
