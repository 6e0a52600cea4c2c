package machine

import (
	"errors"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/klauspost/compress/zstd"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/state/statetest"
)

// A block from another node is checked before anything in it is used.
func FuzzBlock(f *testing.F) {
	enc, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest))
	testkit.NoError(f, err)
	v := &view{enc: enc}
	f.Add(v.packBlock(PutBytes(PutBytes(nil, []byte{tabToy, 1}), []byte("value"))))
	f.Add(v.packBlock(slices.Repeat(PutBytes(PutBytes(nil, []byte{tabToy, 1}), []byte("value")), 50)))
	f.Add(v.packBlock(nil))
	dec, err := zstd.NewReader(nil, zstd.WithDecoderMaxMemory(1<<20))
	testkit.NoError(f, err)
	f.Fuzz(func(t *testing.T, b []byte) {
		raw, err := openBlock(dec, b)
		if err != nil {
			return
		}
		n := 0
		if err := forEachRecord(raw, func(k, v []byte) error { n += len(k) + len(v); return nil }); err == nil && n > len(raw) {
			t.Fatalf("%d bytes of records in %d", n, len(raw))
		}
	})
}

func TestStageRefuses(t *testing.T) {
	src := newRig(t, vfs.NewMem())
	fill(src, 60)
	v, err := src.m.View()
	testkit.NoError(t, err)
	defer func() {
		if err := v.Close(); err != nil {
			t.Error(err)
		}
	}()
	block, next, done, err := v.Read(nil, minBlock)
	if err != nil || done {
		t.Fatalf("want more than one block: %v %v", done, err)
	}
	second, _, _, err := v.Read(next, minBlock)
	testkit.NoError(t, err)
	dst := newRig(t, vfs.NewMem())
	s, err := dst.m.Stage(v.Index())
	testkit.NoError(t, err)
	for i := range block {
		bad := append([]byte{}, block...)
		bad[i] ^= 0x10
		if err := s.Write(bad); !errors.Is(err, ErrBadBlock) {
			t.Fatalf("a block with byte %d flipped: %v", i, err)
		}
	}
	if s.Next() != nil {
		t.Fatal("a refused block moved the stage")
	}
	testkit.NoError(t, s.Write(second))
	if err := s.Write(block); !errors.Is(err, ErrBadBlock) {
		t.Errorf("an older block: %v", err)
	}
	// A second stage discards the first.
	s2, err := dst.m.Stage(v.Index())
	testkit.NoError(t, err)
	if err := s.Write(second); !errors.Is(err, ErrStage) {
		t.Errorf("a discarded stage: %v", err)
	}
	statetest.Stream(t, v, s2)
	testkit.NoError(t, s2.Verify(v.Digest()))
	for range 200 { // the machine overtakes the stage
		dst.index++
		dst.apply(cluster.Entry{Index: dst.index, Term: 1, Kind: cluster.KindConfig})
	}
	if err := s2.Install(); !errors.Is(err, ErrStage) {
		t.Errorf("an install that lowers the applied index: %v", err)
	}
}
