package commit

import (
	"context"

	"altmail.se/altmail/mailstore/lookup"
)

// ChangeDomainSettings applies edit to the settings of a domain, as ChangeRecord does. The domain is a
// result of address.CleanDomain. Settings that are stored before AddDomain hold from its first moment.
func (w *Writer) ChangeDomainSettings(ctx context.Context, domain string, edit func(*lookup.DomainSettings) error) error {
	name, err := w.cfg.Lookup.NameDomainRecord(domain)
	if err != nil {
		return err
	}
	return ChangeRecord(ctx, w, name, edit)
}

// DependOnDomain returns the settings of a domain, and makes the change depend on them as DependOn does.
func (c *AccountChange) DependOnDomain(domain string) (lookup.DomainSettings, error) {
	reader := c.writer.cfg.Lookup
	name, err := reader.NameDomainRecord(domain)
	if err != nil {
		return lookup.DomainSettings{}, err
	}
	if err := c.DependOn(name); err != nil {
		return lookup.DomainSettings{}, err
	}
	return lookup.ReadRecord[lookup.DomainSettings](reader, name)
}
