package offload_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/offload/offloadtest"
	"altmail.se/altmail/mailstore/storetest"
)

func TestOnlyOldAndLargeBodiesLeave(t *testing.T) {
	f := newFixture(t)
	testkit.NoError(t, f.Offload.Set(f.Context(), offload.Change{After: new(24 * time.Hour), MinSize: new(uint64(4096))}))
	old, small := f.add(700_000), f.add(100)
	f.PassHours(23)
	young := f.add(5000)
	f.wantObjects(0)
	f.PassHours(1)
	f.wantObjects(1)
	if g := f.groupStatus(); g.Backlog.Bodies != 1 || g.Offloaded.Bodies != 0 {
		t.Errorf("after the upload: %+v", g)
	}
	f.Advance(59 * time.Minute)
	f.Offload.Step(f.Context())
	f.PassHours(0)
	f.want(false, old)
	f.PassHours(1)
	f.want(true, old)
	f.want(false, small, young)
	if g := f.groupStatus(); g.Backlog.Bodies != 0 || g.Local.Bodies != 2 || g.Offloaded != (offload.Amount{Bodies: 1, Bytes: uint64(f.findBody(old).Size)}) {
		t.Errorf("after the read-back: %+v", g)
	}
	f.wantWarning("")
}

// TestReadBackDecides covers stores that answer 200 and lose or change the bytes. A body is freed
// only after a read-back (O2).
func TestReadBackDecides(t *testing.T) {
	for name, fault := range map[string]offloadtest.Fault{
		"lost": func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method != http.MethodPut || strings.Contains(r.URL.Path, "/owner/") {
				return false
			}
			_, err := io.Copy(io.Discard, r.Body)
			return err == nil
		},
		"wrong": func(w http.ResponseWriter, r *http.Request) bool {
			var last int
			if _, err := fmt.Sscanf(r.Header.Get("Range"), "bytes=0-%d", &last); err != nil {
				return false
			}
			w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
			_, err := w.Write(make([]byte, last+1))
			return err == nil
		},
		"refused": func(w http.ResponseWriter, r *http.Request) bool {
			return offloadtest.IsRead(r) && offloadtest.Refuse(w, r)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			m := f.add(1000)
			f.store.SetFault(fault)
			f.PassHours(12)
			f.want(false, m)
			f.wantWarning("cannot offload")
			if keys := f.store.ListBodies(); len(keys) > 1 {
				t.Errorf("failed uploads pile up: %q", keys)
			}
			f.store.SetFault(nil)
			f.PassHours(4)
			f.want(true, m)
			f.wantWarning("")
		})
	}
}

func TestStaleUploadsDoNotCount(t *testing.T) {
	f := newFixture(t)
	kept, expunged := f.add(100), f.add(100)
	f.PassHours(1)
	group, generation := f.account.Group(), f.settings().Generation
	propose := func(generation, recalls uint64, content, body message, suffix uint64) error {
		return f.Commit.Offload(f.Context(), group, &commandpb.Offload{Generation: generation, Recalls: recalls, Items: []*commandpb.Offload_Item{
			{Account: uint64(f.account.ID()), Content: content.content[:], Body: body.body[:], Suffix: suffix},
		}})
	}
	refused := func(why string, err error) {
		t.Helper()
		if !errors.Is(err, mailstore.ErrConflict) {
			t.Errorf("%s: %v", why, err)
		}
	}
	testkit.NoError(t, propose(generation, 0, expunged, kept, 7)) // the content names another body
	f.remove(expunged)
	testkit.NoError(t, propose(generation, 0, expunged, kept, 7))
	refused("another generation", propose(generation-1, 0, kept, kept, 7))
	f.want(false, kept)

	f.PassHours(1)
	testkit.NoError(t, propose(generation, 0, kept, kept, 7)) // it has a suffix
	f.want(true, kept)
	_, err := f.Offload.Repair(f.Context(), group, [][]byte{f.store.ReadObject(f.findKey(kept, 0))})
	testkit.NoError(t, err)
	refused("from before a recall", propose(generation, 0, kept, kept, 7))
	testkit.NoError(t, f.Commit.SetOffload(f.Context(), group, generation+1, false))
	refused("closed", propose(generation+1, 1, kept, kept, 7))
	refused("opened late", f.Commit.SetOffload(f.Context(), group, generation, true))
	f.want(false, kept)
}

func TestSweepDeletesOnlyGarbage(t *testing.T) {
	testkit.MarkSlow(t)
	f := newFixture(t)
	kept, expunged := f.add(100), f.add(100)
	f.OffloadAll()
	testkit.NoError(t, f.Offload.Set(f.Context(), offload.Change{MinSize: new(uint64(1 << 20))}))
	local := f.add(100)
	stay := []string{f.findKey(kept, 0), f.findKey(local, 1), f.findKey(kept, 0) + ".copy", f.status().Prefix + "/" + f.account.Group().String() + "/notes"}
	for _, key := range stay[1:] {
		f.store.WriteObject(key, []byte("x"))
	}
	// More than two pages of uploads by leaders that died, some of them for one body.
	for i := range 2100 {
		m := message{body: cluster.BodyID{byte(i), byte(i >> 8), 1}}
		if i%3 == 0 {
			m = kept
		}
		f.store.WriteObject(f.findKey(m, uint64(i+1)), []byte("x"))
	}
	f.remove(expunged)
	f.PassHours(sweepHours - 5)
	f.wantObjects(2105) // listed; a FETCH may still be reading
	f.PassHours(1)
	if slices.Sort(stay); !slices.Equal(f.store.ListBodies(), stay) {
		t.Errorf("%d objects, want %q", len(f.store.ListBodies()), stay)
	}
	f.want(true, kept)
	if oldest, err := f.Offload.FindOldestDead(); err != nil || f.Now().Sub(oldest) > 2*time.Hour {
		t.Errorf("dead since %v: %v", oldest, err)
	}
	f.wantWarning("")
}

func TestGarbageIsReportedUntilItIsDeleted(t *testing.T) {
	f := newFixture(t)
	wantGarbage := func(want bool) {
		t.Helper()
		got, err := f.Offload.HasGarbage(f.Context())
		if err != nil || got != want {
			t.Errorf("garbage: %t, %v; want %t", got, err, want)
		}
	}
	f.add(100)
	expunged := f.add(100)
	f.OffloadAll()
	wantGarbage(false)
	f.remove(expunged)
	wantGarbage(true)
	f.PassHours(sweepHours)
	f.wantObjects(1)
	wantGarbage(false)

	f.store.SetFault(offloadtest.Refuse)
	_, err := f.Offload.HasGarbage(f.Context())
	if err == nil {
		t.Error("a store that is down counts as empty")
	}
}

// member is the one other member of every group.
type member struct {
	handler cluster.Handler
	answer  func(honest []byte) ([]byte, error)
}

func (*member) Self() cluster.NodeID                         { return cluster.NodeID{1} }
func (m *member) Handle(_ cluster.Method, h cluster.Handler) { m.handler = h }
func (m *member) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, req ...[]byte) ([]byte, error) {
	honest, err := m.handler(ctx, to, req[0])
	if err != nil {
		return nil, err
	}
	return m.answer(honest)
}

func (f *fixture) addMember() *member {
	peer := &member{answer: func(honest []byte) ([]byte, error) { return honest, nil }}
	f.replaceManager(func(c *offload.Config) {
		c.Peers = peer
		c.Groups = &storetest.Neighbors{Groups: c.Groups, Nodes: []cluster.NodeID{{2}}}
	})
	return peer
}

func TestSecondMemberConfirms(t *testing.T) {
	f := newFixture(t)
	peer := f.addMember()
	honest := peer.answer
	m := f.add(100)
	f.OffloadAll()
	f.remove(m)
	peer.answer = func([]byte) ([]byte, error) { return nil, cluster.ErrUnavailable }
	f.PassHours(sweepHours)
	f.wantWarning("no second node confirms")
	peer.answer = func([]byte) ([]byte, error) { return []byte("{}"), nil }
	f.PassHours(3 * sweepHours)
	f.wantObjects(1)
	if oldest, err := f.Offload.FindOldestDead(); err != nil || f.Now().Sub(oldest) < storetest.EraseWithin {
		t.Errorf("a disputed object counts as erased: %v, %v", oldest, err)
	}
	peer.answer = honest
	f.PassHours(3)
	f.wantObjects(0)
	f.wantWarning("")
}

func TestForeignMarkStopsWork(t *testing.T) {
	f := newFixture(t)
	old, expunged := f.add(100), f.add(100)
	f.OffloadAll()
	f.remove(expunged)
	f.PassHours(sweepHours - 5) // the garbage is listed
	s := f.settings()
	forgotten := s.Prefix + "/owner/" + offload.Mark{Number: s.Floor, Random: 1}.String()
	f.store.WriteObject(forgotten, nil)
	f.Advance(time.Minute)
	f.Offload.Step(f.Context())
	f.wantWarning("")

	foreign := s.Prefix + "/owner/" + offload.Mark{Number: s.Floor + 9, Random: 1}.String()
	f.store.WriteObject(foreign, nil)
	young := f.add(100)
	f.Advance(5 * time.Second)
	f.Offload.Step(f.Context())
	if now := f.settings(); now.Marks[len(now.Marks)-1].Number != s.Floor+10 {
		t.Errorf("the other cluster is not answered: %v", now.Marks)
	}
	f.PassHours(sweepHours)
	f.wantWarning("altmail bucket claim")
	f.wantObjects(2)
	f.want(false, young)
	f.want(true, old)
	if err := f.Offload.Detach(f.Context(), false); !errors.Is(err, mailstore.ErrNotPermitted) {
		t.Errorf("detach: %v", err)
	}

	testkit.NoError(t, f.Offload.TakeOwnership(f.Context()))
	f.store.WriteObject(foreign, nil) // deleted objects can reappear
	f.PassHours(2)
	f.want(true, young)
	f.wantObjects(3) // two hours of own marks have not passed
	f.PassHours(2)
	f.wantObjects(2)
	f.wantWarning("")
	if n := len(f.store.ListKeys()); n > 2+9 {
		t.Errorf("%d objects: marks pile up", n)
	}
}

// TestNewProcessWaitsBeforeDeleting covers a clone that starts just after the original's mark.
func TestNewProcessWaitsBeforeDeleting(t *testing.T) {
	f := newFixture(t)
	m := f.add(100)
	f.OffloadAll()
	f.remove(m)
	f.Advance(storetest.EraseWithin)
	f.replaceManager(func(*offload.Config) {})
	f.PassHours(2)
	f.wantObjects(1)
	f.PassHours(1)
	f.wantObjects(0)
}

func TestDetach(t *testing.T) {
	f := newFixture(t)
	peer := f.addMember()
	honest := peer.answer
	all := []message{f.add(100), f.add(2_000_000), f.add(5000)}
	f.OffloadAll()
	waiting := f.add(100)
	f.PassHours(1)
	peer.answer = func([]byte) ([]byte, error) { return []byte(`{"total":9000000,"free":8000000,"spare":1000000}`), nil }
	if err := f.Offload.Detach(f.Context(), false); !errors.Is(err, cluster.ErrNoSpace) {
		t.Fatalf("without room: %v", err)
	}
	peer.answer = honest
	key := f.findKey(all[0], 0)
	saved := f.store.ReadObject(key)
	f.store.DeleteObject(key)
	testkit.NoError(t, f.Offload.Detach(f.Context(), false))
	f.PassHours(6)
	f.want(false, all[1], all[2], waiting)
	f.wantWarning("altmail bucket repair")

	f.store.WriteObject(key, saved)
	f.replaceManager(func(*offload.Config) {})
	f.PassHours(6)
	f.want(false, all...)
	if s := f.settings(); len(f.store.ListKeys()) > 0 || s.IsAttached() || s.Keys.Secret != "" {
		t.Errorf("left: %q, %+v", f.store.ListKeys(), s)
	}
	f.wantWarning("")

	f.store = f.AttachBucket()
	f.OffloadAll()
	f.want(true, all...)
	testkit.NoError(t, f.Offload.Detach(f.Context(), true))
	f.PassHours(2)
	f.want(false, all...)
	if f.wantObjects(4); f.status().Attached {
		t.Error("still attached")
	}
}

func TestDetachWaitsForEveryGroup(t *testing.T) {
	f := newFixture(t)
	unopened, err := command.Encode(&commandpb.Command{Op: &commandpb.Command_PutGroup{PutGroup: &commandpb.PutGroup{Group: storetest.MailGroups + 1}}})
	testkit.NoError(t, err)
	_, err = f.Solo(cluster.Directory).Propose(f.Context(), cluster.Proposal{Op: commit.NewOp(), Command: unopened})
	testkit.NoError(t, errors.Join(err, f.Offload.Detach(f.Context(), true)))
	if f.PassHours(3); !f.status().Attached {
		t.Error("the bucket is forgotten, although a group may have bodies there")
	}
}

// TestQueuedBodyStays checks that sending never needs the bucket (O1).
func TestQueuedBodyStays(t *testing.T) {
	f := newFixture(t)
	m := newMessage(100)
	out := &commit.Outgoing{Account: f.account.ID(), Node: cluster.NodeID{1}}
	out.From, out.To = "anna@example.org", []mailstore.Addressee{{Address: "bo@example.net"}}
	_, errs, err := f.Commit.Send(f.Context(), commit.NewOp(), &m, out, []commit.Recipient{{Account: f.account.ID(), Group: f.account.Group()}})
	testkit.NoError(t, errors.Join(err, errors.Join(errs...)))
	f.OffloadAll()
	f.wantObjects(0)
	_, _, err = f.Commit.ChangeQueue(f.Context(), commit.QueueDrop, lookup.QueueFilter{})
	testkit.NoError(t, err)
	f.OffloadAll()
	f.wantObjects(1)
}

func TestCancelDetach(t *testing.T) {
	f := newFixture(t)
	m := f.add(100)
	f.OffloadAll()
	testkit.NoError(t, f.Offload.Detach(f.Context(), false))
	f.PassHours(1) // the first object is garbage now
	f.want(false, m)
	testkit.NoError(t, f.Offload.Attach(f.Context(), offload.Change{Address: f.store.Address}))
	if b := f.groupStatus().Backlog; b != nil {
		t.Errorf("the backlog from before the detach still counts: %+v", b)
	}
	f.PassHours(2 * sweepHours)
	f.want(true, m)
	f.wantObjects(1)
}

func TestReadRequests(t *testing.T) {
	f := newFixture(t)
	m := f.add(6 << 20)
	f.OffloadAll()
	before := f.store.CountReads()
	b, err := f.account.OpenBody(f.Context(), f.findContent(m))
	testkit.NoError(t, err)
	_, err = b.AppendRange(nil, 0, b.HeaderSize())
	testkit.NoError(t, errors.Join(err, b.Close()))
	metrics, err := f.Offload.ReadMetrics()
	if n := f.store.CountReads() - before; n != 1 || err != nil || metrics.ReadBytes != 64<<10 {
		t.Errorf("the header took %d requests: %+v, %v", n, metrics, err)
	}
	testkit.NoError(t, f.read(m))
	testkit.NoError(t, f.read(m))
	if n := f.store.CountReads() - before; n > 6 {
		t.Errorf("reading it twice took %d requests", n)
	}
	f.PassHours(1)
	f.store.SetFault(offloadtest.Refuse)
	if err := f.read(m); !errors.Is(err, mailstore.ErrBucket) {
		t.Errorf("the cache does not expire: %v", err)
	}
}

// TestReaderCatchesUp covers a node whose state is behind the deletion of an object.
func TestReaderCatchesUp(t *testing.T) {
	f := newFixture(t)
	recalled, expunged := f.add(100), f.add(100)
	f.OffloadAll()
	group, content := f.Solo(f.account.Group()), f.findContent(expunged)
	saved := f.store.ReadObject(f.findKey(recalled, 0))
	f.store.DeleteObject(f.findKey(recalled, 0))
	f.store.DeleteObject(f.findKey(expunged, 0))
	group.OnRead(func() error {
		group.OnRead(nil)
		return f.Commit.Recall(f.Context(), f.account.Group(), [][]byte{saved})
	})
	testkit.NoError(t, f.read(recalled))
	group.OnRead(func() error {
		group.OnRead(nil)
		f.remove(expunged)
		return nil
	})
	if _, err := f.account.OpenBody(f.Context(), content); !errors.Is(err, mailstore.ErrExpunged) {
		t.Error(err)
	}
}

func TestAttachRefusals(t *testing.T) {
	t.Parallel()
	s, store := storetest.New(t), offloadtest.NewStore(t)
	change := offload.Change{Address: store.Address, Keys: offloadtest.Keys}
	answer := func(query, xml string) offloadtest.Fault {
		return func(w http.ResponseWriter, r *http.Request) bool {
			if !r.URL.Query().Has(query) {
				return false
			}
			_, err := io.WriteString(w, xml)
			return err == nil
		}
	}
	rule := func(action string) offloadtest.Fault {
		return answer("lifecycle", "<LifecycleConfiguration><Rule><ID>r</ID><Status>Enabled</Status>"+action+"</Rule></LifecycleConfiguration>")
	}
	for text, fault := range map[string]offloadtest.Fault{
		"versioning":          answer("versioning", "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>"),
		"would delete":        rule("<Expiration><Days>30</Days></Expiration>"),
		"or archive":          rule("<Transition><Days>30</Days><StorageClass>GLACIER</StorageClass></Transition>"),
		"write to the bucket": offloadtest.Refuse,
		"consistent listings": answer("list-type", "<ListBucketResult></ListBucketResult>"),
	} {
		store.SetFault(fault)
		if err := s.Offload.Attach(t.Context(), change); !errors.Is(err, offload.ErrUnsuitable) || !strings.Contains(err.Error(), text) {
			t.Errorf("want %q: %v", text, err)
		}
	}
	store.SetFault(rule("<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"))
	if err := s.Offload.Attach(t.Context(), change); err != nil || len(store.ListKeys()) > 0 {
		t.Errorf("%v; left %q", err, store.ListKeys())
	}
	change.Address += "2"
	if err := s.Offload.Attach(t.Context(), change); !errors.Is(err, mailstore.ErrExists) {
		t.Errorf("a second bucket: %v", err)
	}
}

func TestRecordBytes(t *testing.T) {
	const object = `"0100000000000000000000000000000000000000000000000000000000000000-00000000000000ff"`
	for want, record := range map[string]any{
		`{"generation":1,"address":"s3://h/b","keys":{"access_key":"a","secret_key":"s"},"prefix":"p","attached":2,"after":3,"min_size":4,"detaching":true,` +
			`"keep_objects":true,"sweep_after":5,"marks":["0000000000000006-0000000000000007"],"floor":5,"foreign":true,"recovered":true}`: new(offload.Settings),
		`{"prefix":"p","began":1,"backlog":{"bodies":2,"bytes":3},"limits":[4,5,7],"swept":6,"emptied":7,"scrubbed":"AQ==","missing":[` + object +
			`],"more_missing":8,"failures":{"sweep":"why"}}`: new(offload.Report),
	} {
		err := json.Unmarshal([]byte(want), record)
		if got, encodeErr := json.Marshal(record); err != nil || encodeErr != nil || string(got) != want {
			t.Errorf("got %s, want %s: %v, %v", got, want, err, encodeErr)
		}
	}
}

// FuzzNames checks that each object and mark has one name, so no other key is ever deleted.
func FuzzNames(f *testing.F) {
	f.Add(offload.Object{Body: cluster.BodyID{0xab}, Suffix: 1}.String())
	f.Add(strings.ToUpper(offload.Mark{Number: 0xab, Random: 1}.String()))
	f.Add("00-000000000000000000000000000001")
	f.Fuzz(func(t *testing.T, name string) {
		var o offload.Object
		var k offload.Mark
		if o.UnmarshalText([]byte(name)) == nil && o.String() != name || k.UnmarshalText([]byte(name)) == nil && k.String() != name {
			t.Errorf("%q is accepted", name)
		}
	})
}
