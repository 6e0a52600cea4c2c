package commit

import "altmail.se/altmail/mailstore/audit"

// NewAudit returns an audit log that writes through d.
func (w *Writer) NewAudit(c audit.Config) *audit.Log {
	c.Propose, c.Sync, c.Directory = w.proposeToDirectory, w.cfg.Lookup.SyncDirectory, w.cfg.Directory
	c.Log, c.Now = w.cfg.Logger, w.cfg.Now
	return audit.New(c)
}
