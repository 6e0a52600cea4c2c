package restore

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"filippo.io/age"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

const goldenExtract = `{"version":5,"account":"anna@example.se","account_id":"a3828f7242c3e71d","snapshot":"b5eb","time":"2026-11-28T18:00:53Z",` +
	`"mailbox":{"name":"Old","uid_validity":7,"uid_next":6,"highest_modseq":9,"exists":2}}
{"uid":0,"size":6,"script":"main","active":true}
keep;
{"uid":3,"mailbox":"Old","flags":1,"keywords":["$Work"],"date":1700000000,"zone":3600,"size":6}
hello
{"uid":5,"lost":true}
`

func TestExtract(t *testing.T) {
	first, err := age.GenerateHybridIdentity()
	testkit.NoError(t, err)
	var in, out bytes.Buffer
	w, err := age.Encrypt(&in, first.Recipient())
	testkit.NoError(t, err)
	_, err = io.WriteString(w, goldenExtract)
	testkit.NoError(t, errors.Join(err, w.Close()))
	x, err := OpenExtract(bytes.NewReader(in.Bytes()), first.String())
	testkit.NoError(t, err)
	testkit.NoError(t, x.Messages(3, func(*Message) error { return errors.New("UID 3 was not skipped") }, func(mailstore.UID) {}))
	key, written, lost, err := x.Seal(&out)
	testkit.NoError(t, err)
	second, err := age.ParseHybridIdentity(key)
	testkit.NoError(t, err)
	r, err := age.Decrypt(bytes.NewReader(out.Bytes()), second)
	testkit.NoError(t, err)
	if got, err := io.ReadAll(r); err != nil || string(got) != goldenExtract || written != 1 || lost != 1 {
		t.Errorf("%d written, %d lost, %v:\n%s", written, lost, err, got)
	}
	if _, err := OpenExtract(bytes.NewReader(out.Bytes()), first.String()); !errors.Is(err, ErrExtractKey) {
		t.Errorf("another key: %v", err)
	}
	for _, n := range []int{0, 100, out.Len() - 1} {
		if _, err := OpenExtract(bytes.NewReader(out.Bytes()[:n]), key); !errors.Is(err, ErrExtract) {
			t.Errorf("cut to %d bytes: %v", n, err)
		}
	}
}

func FuzzExtract(f *testing.F) {
	f.Add(goldenExtract)
	f.Add("{\"version\":5}\n{\"uid\":1,\"size\":4000000000}\nshort")
	f.Fuzz(func(t *testing.T, s string) {
		err := readExtract(strings.NewReader(s), new(extractHead), 0, func(m *Message) error {
			if len(m.Raw) != int(m.Size) {
				t.Errorf("a message of size %d has %d bytes", m.Size, len(m.Raw))
			}
			return nil
		}, func(mailstore.UID) {})
		if err != nil && !errors.Is(err, ErrExtract) {
			t.Error(err)
		}
	})
}
