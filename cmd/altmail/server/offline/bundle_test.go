package offline

import (
	"bytes"
	"encoding/hex"
	"errors"
	"slices"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/backup/wire"
)

func buildSampleFrames(t testing.TB) []byte {
	b := new(bytes.Buffer)
	s := Survivor{Cluster: "ab.1", Node: cluster.NodeID{1}, Name: "a", Root: 1, NewestRoot: 2, Members: []Peer{{"a", "192.0.2.1:7190"}}}
	err := errors.Join(
		writeJSONFrame(b, frameNode, s),
		writeJSONFrame(b, frameGroup, GroupReport{Group: 1, Applied: 4, Index: 5, Term: 2}),
		wire.Write(b, frameState, []byte{7: 4, 15: 2}),
		wire.Write(b, frameRows, []byte("block")),
		wire.Write(b, frameDigest, make([]byte, 16)),
		wire.Write(b, frameEntries, wire.AppendEntry(nil, &cluster.Entry{Index: 5, Term: 2, Kind: cluster.KindEpoch})),
		wire.Write(b, frameBody, []byte("body")),
		writeInventory(b, bodySet{1, 2}, bodySet{1, 3}),
		wire.Write(b, wire.KindEnd),
	)
	testkit.NoError(t, err)
	return b.Bytes()
}

func TestGoldenBundle(t *testing.T) {
	frames := buildSampleFrames(t)
	testkit.CheckGolden(t, "testdata/bundle.hex", hex.Dump(frames))
	var s Survivor
	testkit.NoError(t, readFrames(bytes.NewReader(frames), s.noteFrame))
	r := s.findReplica(1)
	if !r.hasState || r.findStamp(5).term != 2 || !slices.Equal(r.needed.subtract(r.held), bodySet{3}) {
		t.Errorf("the replica is %+v", r)
	}
}

func FuzzBundle(f *testing.F) {
	f.Add(buildSampleFrames(f))
	f.Fuzz(func(_ *testing.T, frames []byte) {
		var s Survivor
		if readFrames(bytes.NewReader(frames), s.noteFrame) == nil {
			ChooseSurvivor([]*Survivor{&s, {}})
		}
	})
}
