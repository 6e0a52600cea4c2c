package settings

import (
	"context"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/mailstore/lookup"
)

// readAuditDays returns the days that audit.keep asks for, and those that the audit log uses. The
// log has its own copy, because the state machine drops old records and cannot read the sealed
// settings.
func (m *Manager) readAuditDays() (wanted, inEffect uint32, err error) {
	rec, err := lookup.ReadRecord[record](m.Lookup, recordName)
	if err != nil {
		return 0, 0, err
	}
	setting := config.Default().Audit
	if value, isSet := rec.Values[config.AuditKeepKey]; isSet {
		if err := setting.Keep.UnmarshalText([]byte(config.FormatPlain(value))); err != nil {
			return 0, 0, err
		}
	}
	inEffect, err = m.Audit.ReadKeepDays()
	return setting.CountDays(), inEffect, err
}

// commitAuditDays copies audit.keep to the audit log. It compares the two again afterwards, because
// another operator may have changed the setting meanwhile.
func (m *Manager) commitAuditDays(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*applyWait)
	defer cancel()
	for {
		if err := m.Lookup.SyncDirectory(ctx); err != nil {
			return err
		}
		wanted, inEffect, err := m.readAuditDays()
		if err != nil {
			return err
		}
		if wanted == inEffect {
			return nil
		}
		if err := m.Audit.Keep(ctx, wanted); err != nil {
			return err
		}
	}
}

// listAuditWarnings returns a line of cluster status if a change of audit.keep was interrupted.
func (m *Manager) listAuditWarnings() []condition.Condition {
	wanted, inEffect, err := m.readAuditDays()
	if err != nil {
		return []condition.Condition{condition.Unreadable.New("audit.keep",
			"it cannot read audit.keep (%v); run there: altmail check", err)}
	}
	if wanted == inEffect {
		return nil
	}
	return []condition.Condition{auditKeepPending.New("",
		"it still keeps audit records for %d days; run altmail config set audit.keep %dd",
		inEffect, wanted)}
}
