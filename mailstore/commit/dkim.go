package commit

import (
	"bytes"
	"context"
	"errors"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/rowseal"
)

var errSameKeys = errors.New("the keys are unchanged")

// ChangeDomainKeys replaces a domain's DKIM keys with the result of change, and retries on
// conflict. No bytes mean no keys. It commits nothing if change returns its argument.
func (w *Writer) ChangeDomainKeys(ctx context.Context, domain string, change func(old []byte) ([]byte, error)) error {
	_, h, err := w.domainHash(domain)
	if err != nil {
		return err
	}
	setting := rowseal.DKIMSetting(h)
	err = w.ChangeSetting(ctx, setting, func(sealed []byte) ([]byte, error) {
		old, err := w.cfg.Lookup.OpenDomainKeys(setting, sealed)
		if err != nil {
			return nil, err
		}
		keys, err := change(old)
		if err != nil {
			return nil, err
		}
		if bytes.Equal(keys, old) {
			return nil, errSameKeys
		}
		if len(keys) == 0 {
			return nil, nil
		}
		return w.cfg.Ring.SealRoot(keyring.KindDKIM, []byte(setting), keys)
	})
	if errors.Is(err, errSameKeys) {
		return nil
	}
	return err
}
