package server

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/rekey"
)

// newKeeper creates the manager of the root keys.
func (n *Node) newKeeper(id member.Identity, members *members.Store) (*rekey.Keeper, error) {
	ca, err := pki.ParseCACert(id.CA)
	if err != nil {
		return nil, err
	}
	return rekey.New(rekey.Config{
		Self: id.Node, Cluster: id.Cluster, Begun: ca.NotBefore, Ring: n.ring, Members: members, Peers: n.port, Log: n.log,
		Leads: n.leadsDirectory, Local: n.localKeys,
	}), nil
}

func (n *Node) leadsDirectory() bool {
	g, ok := n.node.Group(cluster.Directory)
	return ok && g.IsLeader()
}

// localKeys says where this node's unlock key comes from.
func (n *Node) localKeys() rekey.Local {
	l := rekey.Local{Source: n.cfg.Key.Source, Place: n.cfg.KeyPlace()}
	// Do not rely on the receipt file, which may be stale.
	if now := n.source.Load(); now != nil {
		l.Source = *now
		l.Place = map[string]string{config.SourcePeers: config.PeersPlace, config.SourceFile: n.cfg.Key.File}[*now]
	}
	if l.Source == config.SourceFile {
		// An error means that the file has been removed, which adds no risk.
		l.Beside, _ = keyring.SameDevice(n.cfg.Key.File, n.cfg.DataDir)
	}
	logs, ok := factTime(n.ring, journalFact)
	if files, both := factTime(n.ring, filesFact); ok && both {
		l.Changed = min(logs.Unix(), files.Unix())
	}
	return l
}
