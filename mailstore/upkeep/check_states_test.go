package upkeep

import (
	"crypto/sha256"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/body"
)

// refers is a state that refers to some bodies.
type refers map[cluster.BodyID]bool

func (r refers) Referenced(_ cluster.GroupID, id cluster.BodyID) (bool, error) { return r[id], nil }
func (refers) Applied(cluster.GroupID) uint64                                  { return 1 }
func (refers) DurableApplied(cluster.GroupID) uint64                           { return 1 }

// TestCheckBody: a body that was deleted since the check began is not missing, nor is one
// that arrives after its entry was applied. Lost bodies delay the check only once.
func TestCheckBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, late := sha256.Sum256([]byte("here")), sha256.Sum256([]byte("late"))
		lost, deleted := cluster.BodyID{1}, cluster.BodyID{2}
		live := refers{here: true, late: true, lost: true}
		j, err := journal.Open(vfs.NewMem(), "journal", journal.Options{Fatal: func(err error) { t.Error(err) }})
		testkit.NoError(t, err)
		defer j.Close()
		s, err := body.Open(vfs.NewMem(), "bodies", j, body.Options{Live: live, Fatal: func(err error) { t.Error(err) }})
		testkit.NoError(t, err)
		defer s.Close()
		put := func(text string) {
			if err := s.Put(t.Context(), 1, sha256.Sum256([]byte(text)), []byte(text)); err != nil {
				t.Error(err)
			}
		}
		put("here")
		time.AfterFunc(time.Second, func() { put("late") })
		check, begun := BodyCheck{Bodies: s, Live: live, Read: true, Wait: true}, time.Now()
		for _, c := range []struct {
			id   cluster.BodyID
			want string
		}{{here, ""}, {deleted, ""}, {late, ""}, {lost, "is missing"}, {lost, "is missing"}} {
			if what, err := check.checkBody(t.Context(), 1, c.id); err != nil || what != c.want {
				t.Errorf("%s: %q, %v, want %q", c.id, what, err, c.want)
			}
		}
		if took := time.Since(begun); took >= 2*lateBody {
			t.Errorf("the check waited for %s", took)
		}
	})
}
