package commit

import "altmail.se/altmail/mailstore/audit"

// NewAudit returns an audit log that writes through w.
func (w *Writer) NewAudit(c audit.Config) *audit.Log {
	c.Propose = w.proposeToDirectory
	c.Sync = w.cfg.Lookup.SyncDirectory
	c.Directory = w.cfg.Directory
	c.Log, c.Now = w.cfg.Logger, w.cfg.Now
	return audit.New(c)
}
