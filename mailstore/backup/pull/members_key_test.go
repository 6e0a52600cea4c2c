package pull

import (
	"bytes"
	"encoding/hex"
	"reflect"
	"testing"
	"testing/cryptotest"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/backup/wire"
)

var sampleMembers = wire.Members{Nodes: []string{"192.0.2.1:7190"}, MailHost: []string{"mail.example.se:7190"}}

func sealSampleMembers(t testing.TB, secret string) (membersKey, []byte) {
	key, err := deriveMembersKey([]byte(secret))
	testkit.NoError(t, err)
	sealed, err := key.sealMembers(sampleMembers)
	testkit.NoError(t, err)
	return key, sealed
}

func TestGoldenMembers(t *testing.T) {
	cryptotest.SetGlobalRandom(t, 1)
	key, sealed := sealSampleMembers(t, "one credential")
	testkit.CheckGolden(t, "testdata/members.hex", hex.Dump(sealed))
	if got, ok := key.openMembers(sealed); !ok || !reflect.DeepEqual(got, sampleMembers) {
		t.Errorf("the members are %v", got)
	}
	_, foreign := sealSampleMembers(t, "another credential")
	if _, ok := key.openMembers(foreign); ok {
		t.Error("the members of another credential were opened")
	}
}

func FuzzMembers(f *testing.F) {
	key, sealed := sealSampleMembers(f, "one credential")
	f.Add(sealed)
	f.Add(bytes.Repeat([]byte{1}, 24))
	f.Fuzz(func(t *testing.T, sealed []byte) {
		if got, ok := key.openMembers(sealed); ok && !reflect.DeepEqual(got, sampleMembers) {
			t.Errorf("forged members were opened: %v", got)
		}
	})
}
