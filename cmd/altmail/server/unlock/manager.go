package unlock

import (
	"context"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/escrow"
	"altmail.se/altmail/mailstore/rekey"
	"altmail.se/altmail/mailstore/upkeep"
)

// Manager moves the unlock key of a running node between a file and the other members.
// All exported fields are required.
type Manager struct {
	Config  *config.Config
	Ring    *keyring.Ring
	Local   *member.Local
	Members member.Store
	Commit  *commit.Writer
	Audit   *audit.Log
	Log     *slog.Logger

	// source is where the unlock key comes from since it was changed. It is nil while Config applies.
	source atomic.Pointer[string]
}

// FindMember returns the name and address of a member.
func (m *Manager) FindMember(id cluster.NodeID) (name, addr string, ok bool) {
	nodes, err := m.Members.Nodes()
	if err != nil {
		return "", "", false
	}
	for _, n := range nodes {
		if n.ID == id {
			return n.Name, n.Address, true
		}
	}
	return "", "", false
}

// Describe returns where this node's unlock key comes from, for altmail key status.
func (m *Manager) Describe() rekey.Local {
	l := rekey.Local{Source: m.Config.Key.Source, Place: m.Config.KeyPlace()}
	// Do not rely on the receipt file, which may be stale.
	if now := m.source.Load(); now != nil {
		l.Source = *now
		l.Place = m.Config.Key.File
		if l.Source == config.SourcePeers {
			l.Place = config.PeersPlace
		}
	}
	if l.Source == config.SourceFile {
		// An error means that the file has been removed, which adds no risk.
		same, err := keyring.SameDevice(m.Config.Key.File, m.Config.DataDir)
		l.Beside = err == nil && same
	}
	l.Changed = upkeep.KeysChanged(m.Ring)
	return l
}

// RecordRelease records that a key was released, retrying until it succeeds. It runs
// after the release: following a power loss, there is no majority to commit the record
// until the second node has its key.
func (m *Manager) RecordRelease(ctx context.Context, name string) {
	t := time.NewTicker(askEvery)
	defer t.Stop()
	for {
		err := m.Audit.Limited(ctx, audit.Event{Verb: "key release", Object: name, Outcome: audit.Done})
		if err == nil {
			return
		}
		select {
		case <-ctx.Done():
			m.Log.Error("could not record the release of an unlock key in the audit log", "node", name, "err", err)
			return
		case <-t.C:
		}
	}
}

// listPeerAddrs lists where the other members are reached.
func (m *Manager) listPeerAddrs() ([]string, error) {
	nodes, err := m.Members.Nodes()
	if err != nil {
		return nil, err
	}
	var out []string
	for _, other := range nodes {
		if other.ID != m.Local.Identity().Node && !other.Leaving {
			out = append(out, m.Local.Identity().ListAddresses(other)...)
		}
	}
	return out, nil
}

// RefreshReceipt brings the addresses in this node's receipt up to date.
func (m *Manager) RefreshReceipt(context.Context) error {
	addrs, err := m.listPeerAddrs()
	if err != nil {
		return err
	}
	return escrow.Refresh(m.Config.DataDir, addrs)
}

// ChangeSource changes where this node's unlock key comes from.
func (m *Manager) ChangeSource(ctx context.Context, r *adminpb.SetKeySourceRequest) (*adminpb.SetKeySourceResponse, error) {
	switch r.Source {
	case config.SourcePeers:
		return m.moveToPeers(ctx, r.Recipients)
	case config.SourceFile:
		return m.moveToFile(ctx)
	}
	return nil, fmt.Errorf("%w: the key source must be peers or file", cluster.ErrRefused)
}

// moveToPeers hands the unlock key to the other members. Each step may be repeated:
// until the keyring is sealed anew the former key opens it, and from then on the
// members have the new one.
func (m *Manager) moveToPeers(ctx context.Context, recipients []string) (*adminpb.SetKeySourceResponse, error) {
	to, err := grant.Recipients(recipients)
	if err != nil {
		return nil, err
	}
	addrs, err := m.listPeerAddrs()
	if err != nil {
		return nil, err
	}
	if len(addrs) == 0 {
		return nil, fmt.Errorf("%w: there is no other member to keep the key", cluster.ErrRefused)
	}
	pkcs8, spki, err := escrow.GuestKey(m.Config.DataDir)
	if err != nil {
		return nil, err
	}
	id := m.Local.Identity()
	var key [keyring.KeySize]byte
	defer clear(key[:])
	err = m.changeEscrow(ctx, func(list []escrow.Deposit) ([]escrow.Deposit, error) {
		// Keep an existing key, because the keyring may be sealed under it.
		deposit, ok := escrow.Of(list, id.Node)
		if !ok || m.isInFile(deposit.Unlock) {
			var err error
			key, err = keyring.NewUnlockKey()
			if err != nil {
				return nil, err
			}
			deposit = escrow.Deposit{Node: id.Node, Unlock: key[:], Created: time.Now().UnixMilli()}
		}
		key = [keyring.KeySize]byte(deposit.Unlock)
		deposit.Guest = spki
		return escrow.Put(list, deposit), nil
	})
	if err != nil {
		return nil, err
	}
	sealed, err := escrow.SealFor(to, key[:])
	if err != nil {
		return nil, err
	}
	ca := pki.Fingerprint(id.CA)
	receipt := &escrow.Receipt{
		Node:    id.Node,
		Cluster: id.Cluster,
		CA:      hex.EncodeToString(ca[:]),
		Nodes:   addrs,
		Key:     pkcs8,
		Sealed:  sealed,
	}
	if err := receipt.Write(m.Config.DataDir); err != nil {
		return nil, err
	}
	if err := m.resealKeyring(config.SourcePeers, keyring.KeySource(key)); err != nil {
		return nil, err
	}
	m.Log.Info("the other members keep this node's unlock key")
	out := &adminpb.SetKeySourceResponse{}
	if m.Config.Key.Source == config.SourceFile {
		out.Former = m.Config.Key.File
	}
	return out, nil
}

// resealKeyring seals the keyring under another unlock key. The new source applies from
// then on, even if later steps fail.
func (m *Manager) resealKeyring(source string, key keyring.Source) error {
	if err := m.Ring.Reseal(key); err != nil {
		return err
	}
	m.source.Store(&source)
	return nil
}

// isInFile reports whether the key file contains this unlock key, as after altmail key
// unlock --out. A copy of the file must not open data written from now on. If the
// node does not start from the file, the key must stay until the keyring has another.
func (m *Manager) isInFile(key []byte) bool {
	if m.Config.Key.Source != config.SourceFile {
		return false
	}
	k, err := keyring.FileSource{Path: m.Config.Key.File}.UnlockKey(keyring.Params{})
	defer clear(k[:])
	return err == nil && subtle.ConstantTimeCompare(k[:], key) == 1
}

// moveToFile moves the unlock key from the other members back to a file.
func (m *Manager) moveToFile(ctx context.Context) (*adminpb.SetKeySourceResponse, error) {
	err := keyring.CreateFileKey(m.Config.Key.File)
	if err != nil && !errors.Is(err, keyring.ErrExists) {
		return nil, err
	}
	if err := m.resealKeyring(config.SourceFile, keyring.FileSource{Path: m.Config.Key.File}); err != nil {
		return nil, err
	}
	if err := escrow.RemoveReceipt(m.Config.DataDir); err != nil {
		return nil, err
	}
	self := m.Local.Identity().Node
	err = m.changeEscrow(ctx, func(list []escrow.Deposit) ([]escrow.Deposit, error) {
		return escrow.Remove(list, func(id cluster.NodeID) bool { return id == self }), nil
	})
	if err != nil {
		return nil, err
	}
	m.Log.Info("this node's unlock key is in a file", "file", m.Config.Key.File)
	return &adminpb.SetKeySourceResponse{}, nil
}

// changeEscrow changes the list of keys, and drops those of nodes that are gone.
func (m *Manager) changeEscrow(ctx context.Context, change func([]escrow.Deposit) ([]escrow.Deposit, error)) error {
	return commit.ChangeRecord(ctx, m.Commit, escrow.Record, func(list *[]escrow.Deposit) error {
		nodes, err := m.Members.Nodes()
		if err != nil {
			return err
		}
		here := map[cluster.NodeID]bool{}
		for _, other := range nodes {
			here[other.ID] = true
		}
		*list, err = change(escrow.Remove(*list, func(id cluster.NodeID) bool { return !here[id] }))
		return err
	})
}

var keyringMissing = condition.Define(condition.Kind{
	Code:     "keyring_missing",
	Severity: condition.Warning,
	Meaning:  "A node's keyring file is gone, so it will not start again.",
	Remedy:   "Put the file back, or pull a backup and replace the node with `altmail cluster leave`.",
})

// ListKeyringWarnings returns a line of cluster status if the keyring's file is gone. The node does
// not stop, because it may have the last copy of the keys in its memory.
func (m *Manager) ListKeyringWarnings() []condition.Condition {
	_, err := os.Stat(m.Config.KeyringPath())
	if err == nil {
		return nil
	}
	if !errors.Is(err, os.ErrNotExist) {
		return []condition.Condition{condition.Unreadable.New("keyring",
			"it cannot check its keyring file (%v); run there: altmail config check", err)}
	}
	return []condition.Condition{keyringMissing.New("", "it WILL NOT START AGAIN, because %s is missing; "+
		"put that file back, or pull a backup and replace the node (altmail cluster leave)", m.Config.KeyringPath())}
}
