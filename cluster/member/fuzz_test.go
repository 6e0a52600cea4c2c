package member

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"io"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// FuzzServe sends arbitrary member requests. The server never panics, answers in JSON,
// and removes only nodes that are marked as leaving.
func FuzzServe(f *testing.F) {
	for _, op := range []string{"report", "listed", "transfer", "digests", "counts", "hold", "goodbye", "state-size", "none"} {
		for _, arg := range []string{`null`, `0`, `"` + nid(2).String() + `"`, `{"group":1,"to":"` + nid(2).String() + `"}`, `[1,2,4294967295]`} {
			f.Add([]byte(`{"op":"` + op + `","arg":` + arg + `}`))
		}
	}
	f.Fuzz(func(t *testing.T, req []byte) {
		w := newWorld(t, 1)
		m := w.cluster(3)[0].m
		resp, err := m.serveCall(t.Context(), nid(2), req)
		if err == nil && !json.Valid(resp) {
			t.Errorf("answer %q", resp)
		}
		if len(w.nodes) != 3 || len(w.groups) != 1 {
			t.Error("the member store changed")
		}
		if len(m.pinned) > 2 {
			t.Error("remembers groups that are not here")
		}
	})
}

// FuzzReadFrame reads any bytes as frames of the join call: it never panics,
// never reads past the frame, and takes no more memory than a frame may have.
// FuzzReport: whatever a member reports, the choice of a leader is a voter or nobody.
func FuzzReport(f *testing.F) {
	f.Add([]byte(`{"round_trips":{"` + nid(1).String() + `":9223372036854775807,"` + nid(3).String() + `":-1},"time":"2027-01-15T08:00:00Z"}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		w := newWorld(t, 1)
		self := w.cluster(3)[0]
		w.setRoundTrips(triangle(7, 45, 50))
		reports := self.m.Reports(t.Context())
		r := reports[nid(2)]
		if json.Unmarshal(b, &r) != nil {
			return
		}
		reports[nid(2)] = r
		got, _ := preferredLeader(1, self.id, w.conf[1].servers, w.nodes, reports, GroupReport{})
		if _, voter := w.on[got]; !voter && !got.IsZero() {
			t.Errorf("preferred %s", got)
		}
	})
}

func FuzzReadFrame(f *testing.F) {
	frame := func(v any) []byte {
		var b bytes.Buffer
		testkit.NoError(f, writeFrame(&b, v))
		return b.Bytes()
	}
	req := frame(joinRequest{Token: []byte{1}, CSR: []byte{2}, Proof: []byte{3}, Node: nid(1).String(), Name: "n", Address: "a:1", Level: 1})
	f.Add(req)
	f.Add(req[:len(req)-1])
	f.Add(frame(joinReply{Error: "no"}))
	f.Add(frame(joinReply{Grant: frame(joinGrant{Cluster: "c", Roots: map[uint32][]byte{1: {1}}, Groups: []cluster.GroupID{0}}), Answer: []byte{1}}))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, '{'})
	f.Add(binary.BigEndian.AppendUint32(nil, maxJoinFrame+1))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		var q joinRequest
		if err := readFrame(r, &q); err == nil {
			n := int(binary.BigEndian.Uint32(b))
			if n > maxJoinFrame || r.Len() != len(b)-4-n {
				t.Errorf("%d bytes announced, %d left of %d", n, r.Len(), len(b))
			}
			// A decoded frame survives a round trip.
			var again bytes.Buffer
			if err := writeFrame(&again, q); err == nil {
				var q2 joinRequest
				if err := readFrame(&again, &q2); err != nil {
					t.Errorf("written again: %v", err)
				}
			}
		}
		var p joinReply
		if err := readFrame(io.LimitReader(bytes.NewReader(b), maxJoinFrame), &p); err == nil && p.Grant != nil {
			var g joinGrant
			_ = json.Unmarshal(p.Grant, &g) // any error will do
		}
	})
}

func TestFrameTooLong(t *testing.T) {
	if err := writeFrame(io.Discard, joinReply{Grant: make([]byte, maxJoinFrame)}); err == nil {
		t.Error("written")
	}
	var p joinReply
	if err := readFrame(bytes.NewReader([]byte{0, 4, 0, 1}), &p); err == nil || err == io.ErrUnexpectedEOF {
		t.Errorf("a length above the limit: %v", err)
	}
}

func TestSplitCA(t *testing.T) {
	cert, key, ok := splitCA(encodeCA([]byte("cert"), []byte("key")))
	if !ok || string(cert) != "cert" || string(key) != "key" {
		t.Errorf("%q %q %v", cert, key, ok)
	}
	for _, b := range [][]byte{nil, {0, 0, 0}, {0, 0, 0, 1}, {0xff, 0xff, 0xff, 0xff, 1}} {
		if _, _, ok := splitCA(b); ok {
			t.Errorf("%x is split", b)
		}
	}
}
