package state

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// BenchmarkMessagesCold lists a mailbox for the first time after a start.
func BenchmarkMessagesCold(b *testing.B) {
	dir := b.TempDir()
	fs := vfs.Default
	r := benchBoxIn(b, benchMessages, fs, dir)
	size := r.db.MeasureDiskUsage()
	r.close()
	var took time.Duration
	for b.Loop() {
		db, err := machine.Open(fs, dir, testOptions(b))
		testkit.NoError(b, err)
		m, err := Open(db, 1)
		testkit.NoError(b, err)
		begun := time.Now()
		rd := m.Read()
		n := 0
		if err := rd.Messages(alice, Inbox, []mailstore.Range{{First: 1, Last: maxUID}}, func(*MessageRow) error { n++; return nil }); err != nil || n != benchMessages {
			b.Fatal(n, err)
		}
		took += time.Since(begun)
		rd.Close()
		testkit.NoError(b, m.Close())
		testkit.NoError(b, db.Close())
	}
	b.ReportMetric(float64(took.Nanoseconds())/float64(b.N)/benchMessages, "ns/message")
	b.ReportMetric(float64(size)/benchMessages, "disk-B/message")
}
