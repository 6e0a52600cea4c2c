package logstore

import (
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestScrubMeetsTruncation: entries that a new leader takes back while the log is
// being read again are no damage.
func TestScrubMeetsTruncation(t *testing.T) {
	o := testOptions(t, t.TempDir())
	o.CacheBytes = 1
	o.OnError = func(err error) { t.Errorf("the log is given up: %v", err) }
	s := mustOpen(t, o)
	testkit.NoError(t, storeSynced(s, entries(1, 300, 1, "old")))
	if err := s.Compact(); err != nil { // nothing is only in the journal
		t.Fatal(err)
	}
	n, err := s.Scrub(t.Context(), func() { // at entry 256
		if err := s.DeleteRange(270, 300); err != nil {
			t.Error(err)
		}
		if err := storeSynced(s, entries(270, 1, 2, "new")); err != nil {
			t.Error(err)
		}
		if err := s.Compact(); err != nil {
			t.Error(err)
		}
	})
	if err != nil || n != 270 {
		t.Fatalf("%d entries read, not 270: %v", n, err)
	}
}
