package directory

import (
	"slices"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
)

type coded interface {
	encode([]byte) []byte
	decode([]byte) error
}

// sampleRows holds a row of each kind.
func sampleRows() map[string]statetest.Sample[coded] {
	h := func(b byte) (h mailstore.Hash) { copy(h[:], slices.Repeat([]byte{b}, 16)); return h }
	hash := AuditHash(slices.Repeat([]byte{0xbb}, 32))
	return map[string]statetest.Sample[coded]{
		"share": {Row: &ShareRow{Version: 300}, Empty: &ShareRow{}},
		"node": {Row: &NodeRow{Name: "one", Address: "192.0.2.1:4050", PublicKey: []byte("key"), Level: 1, Leaving: true},
			Empty: &NodeRow{}},
		"node_site": {Row: &NodeRow{Name: "one", Address: "192.0.2.1:4050", PublicKey: []byte("key"), Level: 3, Site: "oslo"},
			Empty: &NodeRow{}},
		"token":  {Row: &TokenRow{Verifier: []byte("v"), Expires: 6, PublicKey: []byte("key")}, Empty: &TokenRow{}},
		"record": {Row: &RecordRow{Version: 2, Value: []byte("value")}, Empty: &RecordRow{}},
		"directory_account": {Row: &AccountRow{Group: 3, Status: pb.AccountStatus_ACTIVE, WrappedKeys: []byte("keys"), QuotaBytes: 1, QuotaMessages: 2,
			Created: 3, Main: h(1), Version: 4, Credentials: 5, Addresses: 6}, Empty: &AccountRow{}},
		"directory_account_step": {Row: &AccountRow{Group: 3, Status: pb.AccountStatus_ACTIVE, WrappedKeys: []byte("keys"), Main: h(1), Addresses: 1, Step: 2}, Empty: &AccountRow{}},
		"reservation":            {Row: &ReservationRow{Account: 5, End: 1_800_000_000_000}, Empty: &ReservationRow{}},
		"traits":                 {Row: &TraitsRow{Skeleton: h(1), Private: true}, Empty: &TraitsRow{}},
		"address":                {Row: &AddressRow{Account: 5, Sealed: []byte("sealed")}, Empty: &AddressRow{}},
		"audit":                  {Row: &AuditRow{Time: 1_800_000_000_000, Node: cluster.NodeID(h(1)), Hash: hash, Sealed: []byte("sealed")}, Empty: &AuditRow{}},
		"audit_head": {Row: &AuditHead{Seq: 300, Hash: hash, Base: 200, BaseHash: hash, Records: 100, Early: 2, Days: 400},
			Empty: &AuditHead{}},
		"root":       {Row: &RootRow{State: RootRetiring, Mark: [16]byte{1, 2}, Created: 300, Since: 400, Stolen: true}, Empty: &RootRow{}},
		"credential": {Row: &CredentialRow{Scope: "imap", Label: []byte("l"), Verifier: []byte("v"), Created: 5}, Empty: &CredentialRow{}},
	}
}

func TestGoldenRows(t *testing.T) {
	statetest.GoldenRows(t, sampleRows(), coded.encode, coded.decode, machine.ErrCorrupt)
}

func FuzzRows(f *testing.F) { statetest.FuzzRows(f, sampleRows, coded.encode, coded.decode) }
