package config

import "errors"

// AuditKeepKey is the one setting of the cluster that no file may override. All nodes must drop the
// same records, and each change of that time must itself be recorded.
const AuditKeepKey = "audit.keep"

var errAuditKeepInFile = errors.New("audit.keep cannot be set in a file; use altmail config set audit.keep")

// Audit configures the audit log.
type Audit struct {
	Keep Duration `toml:"keep" comment:"How long audit records are kept: whole days from 30d to 36500d. A node's file cannot override it."`
}

// CountDays returns Keep in days.
func (a Audit) CountDays() uint32 { return uint32(a.Keep / day) }

func (a Audit) check() error {
	if a.Keep < 30*day || a.Keep%day != 0 {
		return errors.New("audit.keep: must be whole days between 30d and 36500d")
	}
	return nil
}
