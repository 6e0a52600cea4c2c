package acme

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// The names of the records. They and the JSON below are frozen.
const (
	stateRecord  = "acme/state"
	nodesRecord  = "acme/nodes"  // a Node for each node id
	ordersRecord = "acme/orders" // an openOrder for each name
	namePrefix   = "acme/name/"  // and a keyed hash of the name: a nameRecord
)

// state holds the keys, in PKCS #8, and what else belongs to no single name.
type state struct {
	Key        []byte `json:"key,omitempty"`
	AccountKey []byte `json:"account_key,omitempty"`
	// Issuers are the CAA names of the authority at Directory.
	Directory string   `json:"directory,omitempty"`
	Issuers   []string `json:"issuers,omitempty"`
	// Requests are the operator's orders that the leader has not taken yet.
	Requests []string `json:"requests,omitempty"`
	// Failing counts the customers' names that need the operator.
	Failing int `json:"failing,omitempty"`

	// StolenEpoch is the newest theft that the keys have been replaced for.
	StolenEpoch uint32 `json:"stolen_epoch,omitempty"`
	// NextKey replaces a stolen Key at SwitchAt, which is set once DNS allows that.
	NextKey  []byte    `json:"next_key,omitempty"`
	SwitchAt time.Time `json:"switch_at,omitzero"`
	// The certificates of StolenKeys await revocation, and StolenAccounts deactivation.
	StolenKeys     [][]byte `json:"stolen_keys,omitempty"`
	StolenAccounts [][]byte `json:"stolen_accounts,omitempty"`
}

// openOrder is an order in progress, with the answer to its challenge once that is known.
type openOrder struct {
	Directory string `json:"directory"`
	URL       string `json:"url"`
	Challenge string `json:"challenge,omitempty"` // its type
	Token     string `json:"token,omitempty"`
	Answer    string `json:"answer,omitempty"` // the key authorization
}

// issued is a certificate and its origin.
type issued struct {
	Directory string    `json:"directory"`
	Chain     [][]byte  `json:"chain"` // DER, the leaf first
	Key       []byte    `json:"key"`   // SHA-256 of the SubjectPublicKeyInfo
	Obtained  time.Time `json:"obtained"`
	Expires   time.Time `json:"expires"`
}

// nameRecord is the certificate of a name and the result of the last attempt to get one.
type nameRecord struct {
	Name    string    `json:"name,omitempty"`
	Current issued    `json:"current,omitzero"`
	RenewAt time.Time `json:"renew_at,omitzero"`
	// Former are the leaves that Current replaced, in case they must be revoked.
	Former []issued `json:"former,omitempty"`
	// Challenge is the type to prefer: the last that succeeded, or another after a failure.
	Challenge string `json:"challenge,omitempty"`
	// Obstacle says why no order is attempted.
	Obstacle string  `json:"obstacle,omitempty"`
	Failure  failure `json:"failure,omitzero"`
}

// failure describes the failed orders since the last success.
type failure struct {
	Directory   string    `json:"directory"`
	Reason      string    `json:"reason"`
	Count       int       `json:"count"`
	Validations int       `json:"validations"` // those of Count in which the proof failed
	RetryAt     time.Time `json:"retry_at"`
}

// isPassing reports whether an error ends by itself and shows elsewhere in the status.
func isPassing(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.Is(err, cluster.ErrUnavailable)
}

func (m *Manager) readState() (state, error) {
	return lookup.ReadRecord[state](m.cfg.Lookup, stateRecord)
}

func (m *Manager) changeState(ctx context.Context, edit func(*state)) error {
	return commit.ChangeRecord(ctx, m.cfg.Commit, stateRecord, func(st *state) error {
		edit(st)
		return nil
	})
}

func (m *Manager) readOrders() (map[string]openOrder, error) {
	return lookup.ReadRecord[map[string]openOrder](m.cfg.Lookup, ordersRecord)
}

// putOrder stores the open order of a name. The zero order removes it.
func (m *Manager) putOrder(ctx context.Context, name string, o openOrder) error {
	return commit.ChangeRecord(ctx, m.cfg.Commit, ordersRecord, func(all *map[string]openOrder) error {
		if *all == nil {
			*all = map[string]openOrder{}
		}
		(*all)[name] = o
		if o == (openOrder{}) {
			delete(*all, name)
		}
		if len(*all) == 0 {
			*all = nil
		}
		return nil
	})
}

func (m *Manager) formatRecordName(name string) (string, error) {
	h, err := m.cfg.Ring.DirectoryHash(keyring.KindRecord, []byte(name))
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%s%x", namePrefix, h), nil
}

func (m *Manager) readName(name string) (nameRecord, error) {
	record, err := m.formatRecordName(name)
	if err != nil {
		return nameRecord{}, err
	}
	return lookup.ReadRecord[nameRecord](m.cfg.Lookup, record)
}

// readNodes returns the descriptions of the members, and whether each is alive.
func (m *Manager) readNodes() (nodes map[string]Node, alive map[string]bool, err error) {
	alive, err = m.cfg.Members()
	if err != nil {
		return nil, nil, err
	}
	nodes, err = lookup.ReadRecord[map[string]Node](m.cfg.Lookup, nodesRecord)
	if err != nil {
		return nil, nil, err
	}
	maps.DeleteFunc(nodes, func(id string, _ Node) bool {
		_, member := alive[id]
		return !member
	})
	return nodes, alive, nil
}

// publishNode stores this node's description if it has changed, and drops those of former members.
func (m *Manager) publishNode(ctx context.Context) error {
	self := m.cfg.Describe()
	nodes, _, err := m.readNodes()
	if err != nil {
		return err
	}
	if reflect.DeepEqual(nodes[m.cfg.Self], self) {
		return nil
	}
	return commit.ChangeRecord(ctx, m.cfg.Commit, nodesRecord, func(all *map[string]Node) error {
		nodes, _, err := m.readNodes()
		if err != nil {
			return err
		}
		*all = map[string]Node{}
		maps.Copy(*all, nodes)
		(*all)[m.cfg.Self] = self
		return nil
	})
}

// generateKeys returns a key for certificates and one for the account. The first is RSA,
// because a single key must serve old senders and clients too, and some lack ECDSA.
func generateKeys() (key, account []byte, err error) {
	r, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, nil, err
	}
	e, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	key, err = x509.MarshalPKCS8PrivateKey(r)
	if err != nil {
		return nil, nil, err
	}
	account, err = x509.MarshalPKCS8PrivateKey(e)
	return key, account, err
}

// ensureKeys creates the keys if there are none, and prepares new ones after a theft.
func (m *Manager) ensureKeys(ctx context.Context) (state, error) {
	st, err := m.readState()
	if err != nil {
		return state{}, err
	}
	stolen, err := m.cfg.Domains.FindTheft()
	if err != nil {
		return state{}, err
	}
	if uint32(m.cfg.Ring.CurrentRoot()) <= stolen {
		stolen = 0 // the thief could still open a new key, so it does not count as a replacement
	}
	if st.Key != nil && stolen <= st.StolenEpoch {
		return st, nil
	}
	err = commit.ChangeRecord(ctx, m.cfg.Commit, stateRecord, func(now *state) (err error) {
		switch {
		case now.Key == nil:
			now.Key, now.AccountKey, err = generateKeys()
		case now.StolenEpoch < stolen:
			err = now.replaceKeys()
		}
		now.StolenEpoch = max(now.StolenEpoch, stolen)
		st = *now
		return err
	})
	return st, err
}

// replaceKeys prepares new keys, for which recoverFromTheft does the rest.
func (st *state) replaceKeys() (err error) {
	st.StolenAccounts = append(st.StolenAccounts, st.AccountKey)
	st.SwitchAt = time.Time{}
	st.NextKey, st.AccountKey, err = generateKeys()
	return err
}

// isDue reports whether the name needs a new certificate from directory for the key with a digest.
func (r *nameRecord) isDue(directory string, key []byte, now time.Time) bool {
	return r.Current.Directory != directory || !bytes.Equal(r.Current.Key, key) || !now.Before(r.RenewAt)
}

// warnAfter is the number of failed orders in a row that need the operator, if a name has no
// certificate from the authority yet.
const warnAfter = 3

// isEndangered reports whether renewal, which begins with a third of the lifetime left, is
// overdue, or fails at the new authority at directory.
func (r *nameRecord) isEndangered(directory string, now time.Time) bool {
	life := r.Current.Expires.Sub(r.Current.Obtained)
	left := r.Current.Expires.Sub(now)
	refused := r.Current.Directory != directory && r.Failure.Directory == directory && r.Failure.Count >= warnAfter
	return r.Current.Chain != nil && (left < life/4 || refused)
}
