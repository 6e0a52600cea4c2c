package directory

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// Tables of the directory. Frozen: the bytes are on disk and in snapshots. Package machine
// uses 00, 01, 0f, 10 and 13.
const (
	tabNode           = 0x40 // node id
	tabNodeName       = 0x41 // name → node id
	tabToken          = 0x42 // token id
	tabDomain         = 0x43 // domain hash → sealed
	tabDirAccount     = 0x44 // account
	tabAddress        = 0x45 // address hash → account, sealed
	tabAccAddress     = 0x46 // account, address hash → nothing
	tabGroup          = 0x47 // group u32 → nothing, or while it is forming the ids of its first voters
	tabClusterRecord  = 0x48 // name
	tabCredential     = 0x49 // account, credential id
	tabShare          = 0x4a // grantee, owner → version
	tabShared         = 0x4b // owner, grantee → nothing
	tabAudit          = 0x4c // number u64: records of the audit log
	tabAuditHead      = 0x4d // where it begins and ends
	tabRecord         = 0x4e // account, name → as a record of the cluster
	tabReservation    = 0x4f // address hash → former account, end
	tabRoot           = 0x50 // root key's epoch u32
	tabReservationEnd = 0x51 // end u64, address hash → nothing
	tabAccReservation = 0x52 // former account, address hash → nothing
	tabTraits         = 0x53 // address hash → skeleton, private
	tabSkeleton       = 0x54 // skeleton, address hash → nothing
)

var tables = []byte{
	tabNode, tabNodeName, tabToken, tabDomain, tabDirAccount, tabAddress, tabAccAddress, tabGroup,
	tabClusterRecord, tabCredential, tabShare, tabShared, tabAudit, tabAuditHead, tabRecord, tabRoot,
	tabReservation, tabReservationEnd, tabAccReservation, tabTraits, tabSkeleton,
}

// These are the tables to watch for a change of an account, and of the list of domains.
var (
	AccountTables = []byte{tabDirAccount, tabAccAddress, tabCredential, tabRecord, tabShared}
	DomainTables  = []byte{tabDomain}
)

// Domain is a domain that mail is taken for: a keyed hash and the sealed name.
type Domain struct {
	Hash   mailstore.Hash
	Sealed []byte
}

// NodeRow is a member of the cluster.
type NodeRow struct {
	ID        cluster.NodeID
	Name      string
	Address   string // host:port of the cluster port
	PublicKey []byte // SubjectPublicKeyInfo of its certificate
	Level     uint32 // newest feature level it supports
	Leaving   bool
	Site      string // may be empty
}

// nodeWithSite is the version of a NodeRow that has a site, from feature level 3.
const nodeWithSite = 2

func (n *NodeRow) findVersion() byte {
	if n.Site != "" {
		return nodeWithSite
	}
	return machine.RowVersion
}

func (n *NodeRow) encode(b []byte) []byte {
	b = append(b, n.findVersion())
	b = machine.PutBytes(b, []byte(n.Name))
	b = machine.PutBytes(b, []byte(n.Address))
	b = machine.PutBytes(b, n.PublicKey)
	b = machine.PutUint(b, uint64(n.Level))
	b = machine.PutBool(b, n.Leaving)
	if n.Site != "" {
		b = machine.PutBytes(b, []byte(n.Site))
	}
	return b
}

func (n *NodeRow) decode(v []byte) error {
	d := machine.Decoder{Rest: v}
	version := d.Byte()
	n.Name = string(d.Bytes())
	n.Address = string(d.Bytes())
	n.PublicKey = d.Bytes()
	n.Level = d.Uint32()
	n.Leaving = d.Bool()
	n.Site = ""
	if version == nodeWithSite {
		n.Site = string(d.Bytes())
	}
	if version != n.findVersion() {
		d.Fail()
	}
	return d.Done("node")
}

// TokenRow is a join token's verifier.
type TokenRow struct {
	ID        [16]byte
	Verifier  []byte // sealed
	Expires   uint64 // ms
	PublicKey []byte // the key it is bound to, or empty if it is not used yet
}

func (r *TokenRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutBytes(b, r.Verifier)
	b = machine.PutUint(b, r.Expires)
	return machine.PutBytes(b, r.PublicKey)
}

func (r *TokenRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Verifier = d.Bytes()
	r.Expires = d.Uint()
	r.PublicKey = d.Bytes()
	return d.Done("token")
}

// RecordRow is a record of the cluster or of an account, or the CA or its succession.
type RecordRow struct {
	Name    string
	Version uint64 // raised by every change, from 1
	Value   []byte
}

func (r *RecordRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, r.Version)
	return append(b, r.Value...)
}

func (r *RecordRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Version = d.Uint()
	r.Value = d.Rest
	if d.Bad {
		return machine.Corrupt("record")
	}
	return nil
}

// AccountRow is an account as the directory knows it.
type AccountRow struct {
	ID            mailstore.AccountID
	Group         cluster.GroupID
	Status        pb.AccountStatus
	WrappedKeys   []byte // empty once shredded
	QuotaBytes    uint64
	QuotaMessages uint64
	Created       uint64         // ms
	Main          mailstore.Hash // of its main address
	Version       uint64         // raised by every change of the account, its credentials or addresses
	Credentials   uint32
	Addresses     uint32
	Step          uint32 // see lookup.Step
	Preserved     bool   // it cannot be erased; see lookup.Preservation
}

func (r *AccountRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(r.Group))
	b = machine.PutUint(b, uint64(r.Status))
	b = machine.PutBytes(b, r.WrappedKeys)
	b = machine.PutUint(b, r.QuotaBytes)
	b = machine.PutUint(b, r.QuotaMessages)
	b = machine.PutUint(b, r.Created)
	b = append(b, r.Main[:]...)
	b = machine.PutUint(b, r.Version)
	b = machine.PutUint(b, uint64(r.Credentials))
	b = machine.PutUint(b, uint64(r.Addresses))
	b = machine.PutUint(b, uint64(r.Step))
	return machine.PutBool(b, r.Preserved)
}

func (r *AccountRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Group = cluster.GroupID(d.Uint32())
	s := d.Uint()
	if s > uint64(pb.AccountStatus_CLOSED) {
		d.Fail()
	}
	r.Status = pb.AccountStatus(s)
	r.WrappedKeys = d.Bytes()
	r.QuotaBytes = d.Uint()
	r.QuotaMessages = d.Uint()
	r.Created = d.Uint()
	r.Main = d.Hash()
	r.Version = d.Uint()
	r.Credentials = d.Uint32()
	r.Addresses = d.Uint32()
	r.Step = d.Uint32()
	r.Preserved = d.Bool()
	if r.Step > command.MaxStep {
		d.Fail()
	}
	return d.Done("directory account")
}

// AddressRow maps an address to its account.
type AddressRow struct {
	Hash    mailstore.Hash
	Account mailstore.AccountID
	Sealed  []byte
}

func (r *AddressRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(r.Account))
	return append(b, r.Sealed...)
}

func (r *AddressRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Account = mailstore.AccountID(d.Uint())
	r.Sealed = d.Rest
	if d.Bad {
		return machine.Corrupt("address")
	}
	return nil
}

// CredentialRow is one way to log in to an account.
type CredentialRow struct {
	ID       [16]byte
	Scope    string // "" allows everything
	Label    []byte // sealed
	Verifier []byte // sealed
	Created  uint64 // ms
}

func credentialOf(c *pb.Credential) *CredentialRow {
	return &CredentialRow{ID: [16]byte(c.Id), Scope: c.Scope, Label: c.Label, Verifier: c.Verifier, Created: c.Created}
}

func (r *CredentialRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutBytes(b, []byte(r.Scope))
	b = machine.PutBytes(b, r.Label)
	b = machine.PutBytes(b, r.Verifier)
	return machine.PutUint(b, r.Created)
}

func (r *CredentialRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Scope = string(d.Bytes())
	r.Label = d.Bytes()
	r.Verifier = d.Bytes()
	r.Created = d.Uint()
	return d.Done("credential")
}
