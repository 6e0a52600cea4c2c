// Package statetest holds the helpers that the tests of the state machines share.
package statetest

import (
	"encoding/binary"
	"fmt"
	"slices"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// NoError ends the test if err is not nil.
func NoError(t *testing.T, err error) {
	t.Helper()
	testkit.NoError(t, err)
}

// ID returns 16 equal bytes.
func ID(b byte) []byte { return slices.Repeat([]byte{b}, 16) }

// StartTime is the state time at which tests begin, in milliseconds.
const StartTime = 1_800_000_000_000

// Encode encodes a command.
func Encode(tb testing.TB, c *pb.Command) []byte {
	tb.Helper()
	b, err := command.Encode(c)
	if err != nil {
		tb.Fatalf("encode: %v", err)
	}
	return b
}

// OpID returns the nth operation id.
func OpID(n uint64) (op cluster.OpID) {
	binary.BigEndian.PutUint64(op[8:], n)
	op[0] = 0xaa
	return op
}

// Hash is a test's stand-in for a keyed hash.
func Hash(s string) []byte {
	h := make([]byte, 16)
	copy(h, s)
	h[15] = byte(len(s))
	return h
}

// Name returns a name with its stand-ins for hash and seal.
func Name(s string) *pb.Name { return &pb.Name{Hash: Hash(s), Sealed: []byte("sealed " + s)} }

// Equal reports values that print differently.
func Equal[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	g := fmt.Sprintf("%v", got)
	w := fmt.Sprintf("%v", want)
	if g != w {
		t.Errorf("%s: got %s, want %s", what, g, w)
	}
}

// Stream copies a view into a stage in small blocks.
func Stream(tb testing.TB, v cluster.View, s cluster.Stage) {
	tb.Helper()
	for {
		block, next, done, err := v.Read(s.Next(), 0)
		testkit.NoError(tb, err)
		testkit.NoError(tb, s.Write(block))
		if string(s.Next()) != string(next) {
			tb.Fatalf("stage continues at %x, view at %x", s.Next(), next)
		}
		if done {
			return
		}
	}
}
