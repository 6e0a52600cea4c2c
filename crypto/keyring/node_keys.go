package keyring

import (
	"fmt"
	"maps"
	"slices"
)

// LogKey returns the key that new log entries are sealed under.
func (r *Ring) LogKey() (Epoch, *[KeySize]byte) {
	v := r.view.Load()
	return v.logEpoch, v.logKeys[v.logEpoch]
}

// LogKeyAt returns the log key of an epoch, or ErrNoEpoch.
func (r *Ring) LogKeyAt(e Epoch) (*[KeySize]byte, error) {
	return keyAt(r.view.Load().logKeys, "log", e)
}

// LogKeyEpochs returns the epochs of the log keys held, ascending.
func (r *Ring) LogKeyEpochs() []Epoch { return slices.Sorted(maps.Keys(r.view.Load().logKeys)) }

// NewLogKey makes a log key of the next epoch, durable and current on return.
func (r *Ring) NewLogKey() (Epoch, error) {
	return r.newEpoch(func(c *contents) map[Epoch]*[KeySize]byte { return c.logKeys })
}

// DropLogKey destroys a log key that is not current. All remaining data sealed under
// it becomes unreadable.
func (r *Ring) DropLogKey(e Epoch) error {
	return r.dropEpoch(e, func(c *contents) map[Epoch]*[KeySize]byte { return c.logKeys })
}

// FileKey returns the key that new files are encrypted under.
func (r *Ring) FileKey() (Epoch, *[KeySize]byte) {
	v := r.view.Load()
	return v.fileEpoch, v.fileKeys[v.fileEpoch]
}

// FileKeyAt returns the file key of an epoch, or ErrNoEpoch.
func (r *Ring) FileKeyAt(e Epoch) (*[KeySize]byte, error) {
	return keyAt(r.view.Load().fileKeys, "file", e)
}

// FileKeyEpochs returns the epochs of the file keys held, ascending.
func (r *Ring) FileKeyEpochs() []Epoch { return slices.Sorted(maps.Keys(r.view.Load().fileKeys)) }

// NewFileKey makes a file key of the next epoch, durable and current on
// return.
func (r *Ring) NewFileKey() (Epoch, error) {
	return r.newEpoch(func(c *contents) map[Epoch]*[KeySize]byte { return c.fileKeys })
}

// DropFileKey destroys a file key that is not current.
func (r *Ring) DropFileKey(e Epoch) error {
	return r.dropEpoch(e, func(c *contents) map[Epoch]*[KeySize]byte { return c.fileKeys })
}

func keyAt(keys map[Epoch]*[KeySize]byte, what string, e Epoch) (*[KeySize]byte, error) {
	if k := keys[e]; k != nil {
		return k, nil
	}
	return nil, fmt.Errorf("%w: %s key epoch %d", ErrNoEpoch, what, e)
}

func (r *Ring) newEpoch(of func(*contents) map[Epoch]*[KeySize]byte) (e Epoch, err error) {
	err = r.applyEdit(func(c *contents) error {
		keys := of(c)
		if len(keys) >= maxEpochs {
			return fmt.Errorf("%w: %d key epochs", ErrTooLarge, len(keys))
		}
		key, err := newKey()
		if err != nil {
			return err
		}
		e = newestEpoch(keys) + 1
		keys[e] = &key
		return nil
	})
	if err != nil {
		return 0, err
	}
	return e, nil
}

func (r *Ring) dropEpoch(e Epoch, of func(*contents) map[Epoch]*[KeySize]byte) error {
	return r.applyEdit(func(c *contents) error {
		keys := of(c)
		if e == newestEpoch(keys) {
			return fmt.Errorf("%w: epoch %d", ErrEpochInUse, e)
		}
		return dropKey(keys, e)
	})
}
