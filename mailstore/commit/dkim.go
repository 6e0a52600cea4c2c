package commit

import (
	"context"
	"encoding/json"

	"altmail.se/altmail/mailstore/address"
)

// ChangeDomainKeys is ChangeRecord for the JSON of a domain's DKIM keys (see
// lookup.Reader.DomainKeys). No bytes mean no keys.
func (w *Writer) ChangeDomainKeys(ctx context.Context, domain string, change func(old []byte) ([]byte, error)) error {
	clean, err := address.CleanDomain(domain)
	if err != nil {
		return err
	}
	name, err := w.cfg.Lookup.NameKeysRecord(clean)
	if err != nil {
		return err
	}
	return ChangeRecord(ctx, w, name, func(keys *json.RawMessage) (err error) {
		*keys, err = change(*keys)
		return err
	})
}
