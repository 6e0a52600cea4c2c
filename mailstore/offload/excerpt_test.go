package offload_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/seal"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/offload/offloadtest"
)

// addWithHeader appends a message whose header has size bytes that do not compress.
func (f *fixture) addWithHeader(size int) message {
	f.Helper()
	msg := newMessage(size + commit.SmallMessage)
	msg.HeaderLen = size
	return f.addMessage(msg)
}

// readStart returns the error of reading the first n bytes through OpenHeader. Wrong bytes fail
// the test.
func (f *fixture) readStart(m message, n int) error {
	f.Helper()
	b, err := f.account.OpenHeader(f.Context(), f.findContent(m))
	if err != nil {
		return err
	}
	got, err := b.AppendRange(nil, 0, int64(n))
	if err == nil && !bytes.Equal(got, m.raw[:n]) {
		f.Fatalf("message %d has other bytes", m.uid)
	}
	return errors.Join(err, b.Close())
}

func (f *fixture) wantExcerpt(want bool, m message) {
	f.Helper()
	excerpt, err := f.mail.Excerpt(m.body)
	testkit.NoError(f, err)
	if (excerpt != nil) != want {
		f.Errorf("message %d has an excerpt of %d bytes", m.uid, len(excerpt))
	}
}

// TestExcerptLivesWhileOffloaded relies on the stack's final check, which finds an excerpt
// without a body.
func TestExcerptLivesWhileOffloaded(t *testing.T) {
	f := newFixture(t)
	removed, lost, recalled := f.add(50_000), f.add(50_000), f.add(50_000)
	f.wantExcerpt(false, recalled)
	f.OffloadAll()
	for _, m := range []message{removed, lost, recalled} {
		f.wantExcerpt(true, m)
	}
	f.remove(removed)
	f.wantExcerpt(false, removed)
	f.RecordLost(f.account.Group(), lost.body)
	f.wantExcerpt(false, lost)
	testkit.NoError(t, f.Offload.Detach(f.Context(), false))
	f.PassHours(2)
	f.want(false, recalled)
	f.wantExcerpt(false, recalled)
}

// TestLargeExcerpts offloads one batch whose excerpts need several commands. One fits none.
func TestLargeExcerpts(t *testing.T) {
	const size = command.MaxExcerpt / 2
	f := newFixture(t)
	kept := []message{f.addWithHeader(size), f.addWithHeader(size), f.addWithHeader(size)}
	tooLarge := f.addWithHeader(command.MaxExcerpt)
	f.OffloadAll()
	testkit.NoError(t, f.readStart(kept[0], size+1)) // goes on in the bucket
	testkit.NoError(t, f.readStart(tooLarge, size))
	f.want(true, append(kept, tooLarge)...)

	f.PassHours(1) // empties the cache
	f.store.SetFault(offloadtest.Refuse)
	for _, m := range kept {
		testkit.NoError(t, f.readStart(m, size))
		if err := f.readStart(m, size+1); !errors.Is(err, mailstore.ErrBucket) {
			t.Errorf("reading beyond the header: %v", err)
		}
	}
	if err := f.readStart(tooLarge, 1); !errors.Is(err, mailstore.ErrBucket) {
		t.Errorf("reading a header without an excerpt: %v", err)
	}
}

// An excerpt is only a copy. If it does not open, the message is still whole in the bucket. A
// failed read means only "unavailable" (O8).
func TestWrongExcerptIsPassedOver(t *testing.T) {
	for name, alter := range map[string]func(own, other []byte) []byte{
		"cut in the head":   func(own, _ []byte) []byte { return own[:20] },
		"cut in the header": func(own, _ []byte) []byte { return own[:len(own)/2] },
		"another length":    func(own, _ []byte) []byte { return slices.Concat(own[:4], make([]byte, 4), own[8:]) },
		"of another body":   func(_, other []byte) []byte { return other },
	} {
		t.Run(name, func(t *testing.T) {
			const size = 1000
			f := newFixture(t)
			m, other := f.addWithHeader(size), f.addWithHeader(size)
			f.PassHours(1)
			f.offloadWithExcerpt(m, alter(f.cutExcerpt(m), f.cutExcerpt(other)))
			f.PassHours(1) // frees the node's copy

			f.store.SetFault(offloadtest.Refuse)
			if err := f.readStart(m, size); !errors.Is(err, mailstore.ErrBucket) {
				t.Errorf("without the bucket: %v", err)
			}
			f.store.SetFault(nil)
			f.PassHours(1)
			testkit.NoError(t, f.readStart(m, size))
		})
	}
}

// findUpload returns the key of the object that was uploaded for a message.
func (f *fixture) findUpload(m message) string {
	f.Helper()
	for _, key := range f.store.ListBodies() {
		if sha256.Sum256(f.store.ReadObject(key)) == m.body {
			return key
		}
	}
	f.Fatalf("message %d was not uploaded", m.uid)
	return ""
}

func (f *fixture) cutExcerpt(m message) []byte {
	f.Helper()
	excerpt, err := seal.CutExcerpt(f.store.ReadObject(f.findUpload(m)))
	testkit.NoError(f, err)
	return excerpt
}

// offloadWithExcerpt offloads an uploaded message, as a leader would that has cut this excerpt.
func (f *fixture) offloadWithExcerpt(m message, excerpt []byte) {
	f.Helper()
	const suffix = 7
	f.store.WriteObject(f.findKey(m, suffix), f.store.ReadObject(f.findUpload(m)))
	item := &commandpb.Offload_Item{
		Account: uint64(f.account.ID()), Content: m.content[:], Body: m.body[:], Suffix: suffix, Excerpt: excerpt,
	}
	c := &commandpb.Offload{Generation: f.settings().Generation, Items: []*commandpb.Offload_Item{item}}
	testkit.NoError(f, f.Commit.Offload(f.Context(), f.account.Group(), c))
}
