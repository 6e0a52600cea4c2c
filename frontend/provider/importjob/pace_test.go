package importjob

import (
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

func TestRepeatsAreBounded(t *testing.T) {
	w := newWorld(t)
	f := w.old.addMail("INBOX", "restless")
	w.old.setHook(func(_ net.Conn, command string) string {
		if strings.HasPrefix(command, "EXAMINE") && w.old.countCommands("LOGIN") < 10 {
			f.messages[0].uid++
			f.next++
		}
		return ""
	})
	w.runImport(1, 0, 1)
	w.expectNotices(1, "start the import again to find them")
}

// In each turn, the server offers one new message and then fails. So the import always has progress.
func TestSavesArePaced(t *testing.T) {
	for name, cancels := range map[string]bool{"one import": false, "start and cancel": true} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			large := source{Numbered: 1, Folders: map[string]folder{}}
			for _, name := range listSubjects(maxFolders) {
				large.Folders[name] = folder{}
			}
			w.old.addMail("Work", "a", "b")
			w.old.setHook(func(conn net.Conn, command string) string {
				switch {
				case strings.HasPrefix(command, "LIST"):
					w.old.addMail("INBOX", "new")
				case strings.Contains(command, "FETCH 1,3 "):
					conn.Close()
				case strings.HasPrefix(command, "LOGIN") && w.old.countCommands("LOGIN")%2 == 0:
					return "NO [UNAVAILABLE] later"
				}
				return ""
			})
			w.start()
			testkit.NoError(t, w.changeRecord(t.Context(), w.id, func(r *record) error {
				r.Sources = append(r.Sources, large)
				return nil
			}))
			var saves atomic.Int64
			w.store.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
				saves.Add(1)
				return nil
			})
			began := w.store.Now()
			for range 8 {
				w.stepUntil("a turn", func() bool { return len(w.workers) > 0 })
				w.running.Wait()
				if cancels {
					testkit.NoError(t, w.CancelImport(t.Context(), w.id))
					w.start()
				}
			}
			passed := w.store.Now().Sub(began)
			allowed := saveRate * (passed + 10*time.Minute).Seconds() // with the credit and the last turn
			if saves.Load()*maxFolders*folderBytes > int64(allowed) {
				t.Errorf("the record was saved %d times in %v", saves.Load(), passed)
			}
		})
	}
}

func TestScansArePaced(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("Work", listSubjects(100)...)
	w.runImport(100, 0, 0)
	w.start()
	turn := testkit.Must(w.acquireTurn(t.Context(), w.id))
	turn.budget = w.newBudget(t.Context(), func(error) {}, w.id, new(uint64))
	defer turn.budget.releaseResources()
	before := w.readRecord().DebtEnds
	testkit.NoError(t, turn.takeInventory(t.Context()))
	testkit.NoError(t, turn.saveProgress(t.Context()))
	if cost := w.readRecord().DebtEnds.Sub(before); cost < 100*scanCost {
		t.Errorf("the scan has cost %v", cost)
	}
}
