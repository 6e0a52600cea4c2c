package repo

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// lockedStore keeps every version, and removes only delete markers. Each change takes a second.
type lockedStore struct {
	*limitedStore
	versions map[string][]FileVersion
	contents map[string][]byte // by version
}

func newLockedStore() *lockedStore {
	return &lockedStore{newLimitedStore(), map[string][]FileVersion{}, map[string][]byte{}}
}

func (s *lockedStore) now() time.Time { return time.Unix(int64(len(s.contents)), 0) }

// addVersion adds a delete marker if data is nil.
func (s *lockedStore) addVersion(name string, data []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := FileVersion{ID: strconv.Itoa(len(s.contents)), Size: int64(len(data)), Time: s.now(), IsMarker: data == nil}
	s.contents[v.ID] = data
	return s.setVersions(name, append([]FileVersion{v}, s.versions[name]...))
}

func (s *lockedStore) setVersions(name string, versions []FileVersion) error {
	if s.isKilled() {
		return errPower
	}
	s.versions[name] = versions
	delete(s.files, name)
	if !versions[0].IsMarker {
		s.files[name] = s.contents[versions[0].ID]
	}
	return nil
}

func (s *lockedStore) Write(_ context.Context, name string, parts ...[]byte) error {
	return s.addVersion(name, slices.Concat(parts...))
}

func (s *lockedStore) Remove(_ context.Context, name string) error { return s.addVersion(name, nil) }

func (s *lockedStore) KeepsVersions(context.Context) (bool, error) { return true, nil }

func (s *lockedStore) ListVersions(_ context.Context, prefix string) (map[string][]FileVersion, error) {
	files := maps.Clone(s.versions)
	maps.DeleteFunc(files, func(name string, _ []FileVersion) bool { return !strings.HasPrefix(name, prefix) })
	return files, nil
}

func (s *lockedStore) ReadVersion(_ context.Context, _, version string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if string(s.contents[version]) == encryptedByThief {
		return nil, ErrNoAnswer
	}
	return s.contents[version], nil
}

// encryptedByThief stands for an upload with the client's own key (SSE-C). The server refuses to
// send it without that key.
const encryptedByThief = "encrypted"

func (s *lockedStore) Read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	if all, err := s.limitedStore.Read(ctx, name, 0, -1); err == nil && string(all) == encryptedByThief {
		return nil, ErrNoAnswer
	}
	return s.limitedStore.Read(ctx, name, off, n)
}

func (s *lockedStore) RemoveVersion(_ context.Context, name, version string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.contents[version] != nil {
		return ErrDenied
	}
	return s.setVersions(name, slices.DeleteFunc(slices.Clone(s.versions[name]), func(v FileVersion) bool { return v.ID == version }))
}

// TestUndelete: a thief overwrites, deletes and adds files. Undelete is killed after every second
// change, and brings the repository back.
func TestUndelete(t *testing.T) {
	for _, attack := range []string{"delete", "overwrite", "overwrite and delete"} {
		t.Run(attack, func(t *testing.T) {
			ctx, h, st := t.Context(), newHistory(t), newLockedStore()
			dead := h.addPack(st, 5, 100)
			h.addPack(st, 5, 100)
			h.pull(st)
			h.expunge(dead...)
			h.pull(st)
			if p := h.prune(st, 0); p.Bytes != 0 || p.Retained < 500 {
				t.Errorf("a prune frees nothing here: %+v", p)
			}

			theft := st.now()
			for name, data := range maps.Clone(st.files) {
				if strings.Contains(attack, "overwrite") {
					testkit.NoError(t, st.Write(ctx, name, noise(h.rng, len(data))))
				}
				if strings.Contains(attack, "delete") {
					testkit.NoError(t, st.Remove(ctx, name))
				}
			}
			if _, err := NewWriter(ctx, st, testCluster); err == nil {
				t.Fatal("a pull begins anew")
			}
			testkit.NoError(t, st.Write(ctx, "snapshots/planted", []byte("x")))

			err := errPower
			for tries := 0; errors.Is(err, errPower) && tries < 50; tries++ {
				st.killAt = st.changes + 3
				_, err = Undelete(ctx, st, theft, func(int, int) {})
			}
			testkit.NoError(t, err)
			st.killAt = 0
			h.checkRepo(st)
			if u, err := Undelete(ctx, st, theft, func(int, int) {}); err != nil || u != (Undeleted{}) {
				t.Errorf("a repetition: %+v, %v", u, err)
			}
			h.prune(st, 0)
			h.prune(st, 0)
			h.pull(st)
			h.checkRepo(st)
			if st.holds(dead[0]) {
				t.Error("pruned mail is back for good")
			}
		})
	}
}

func TestUndeleteNeedsVersions(t *testing.T) {
	if _, err := Undelete(t.Context(), newLimitedStore(), time.Now(), func(int, int) {}); !errors.Is(err, ErrNoVersions) {
		t.Errorf("got %v", err)
	}
}

// TestUndeleteWithoutTime: the thief's versions are unreadable or useless, and no time tells them
// apart. The next prune works, and still knows which dead bodies may stay.
func TestUndeleteWithoutTime(t *testing.T) {
	for _, content := range []string{encryptedByThief, "noise"} {
		t.Run(content, func(t *testing.T) {
			ctx, h, st := t.Context(), newHistory(t), newLockedStore()
			bodies := h.addPack(st, 100, 100)
			h.pull(st)
			h.expunge(bodies[0])
			h.pull(st)
			h.prune(st, 0.05)
			// The lifecycle rule erases the pruned snapshot.
			maps.DeleteFunc(st.versions, func(_ string, v []FileVersion) bool { return v[0].IsMarker })
			for name := range maps.Clone(st.files) {
				testkit.NoError(t, st.Write(ctx, name, []byte(content)))
			}
			_, err := Undelete(ctx, st, time.Time{}, func(int, int) {})
			testkit.NoError(t, err)
			h.checkRepo(st)
			if p := h.prune(st, 0.05); p.Unused != 100 {
				t.Errorf("%+v", p)
			}
		})
	}
}

// TestUndeleteAfterOriginalExpired: the thief's version of the file "repo" outlives the first one.
// Another run must keep the copy that the earlier run has made.
func TestUndeleteAfterOriginalExpired(t *testing.T) {
	ctx, h, st := t.Context(), newHistory(t), newLockedStore()
	h.pull(st)
	testkit.NoError(t, st.Write(ctx, configName, []byte("noise")))
	for range 2 {
		_, err := Undelete(ctx, st, time.Time{}, func(int, int) {})
		testkit.NoError(t, err)
		h.checkRepo(st)
		st.versions[configName] = st.versions[configName][:2]
	}
}
