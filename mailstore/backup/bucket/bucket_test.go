package bucket

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/backup/repo"
)

// server runs an S3 server with a bucket and returns its address.
func server(t *testing.T) string {
	t.Helper()
	backend := s3mem.New()
	testkit.NoError(t, backend.CreateBucket("mail"))
	s := httptest.NewServer(gofakes3.New(backend).Server())
	t.Cleanup(s.Close)
	return "s3+http://" + strings.TrimPrefix(s.URL, "http://") + "/mail/backups?region=us-east-1"
}

// TestThrottled: a service that is busy for a moment is asked again, for every call.
func TestThrottled(t *testing.T) {
	backend := s3mem.New()
	testkit.NoError(t, backend.CreateBucket("mail"))
	var calls atomic.Int64
	real := gofakes3.New(backend).Server()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if calls.Add(1)%2 == 1 { // each first try
			if _, err := io.Copy(io.Discard, r.Body); err != nil {
				t.Error(err)
			}
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprint(w, "<Error><Code>SlowDown</Code></Error>")
			return
		}
		real.ServeHTTP(w, r)
	}))
	defer s.Close()
	ctx, b := t.Context(), open(t, "s3+http://"+strings.TrimPrefix(s.URL, "http://")+"/mail/backups?region=us-east-1")
	data := bytes.Repeat([]byte("0123456789"), 100_000)
	if err := b.Write(ctx, "packs/one", data[:4], data[4:]); err != nil {
		t.Fatalf("write: %v", err)
	}
	if fs, err := b.List(ctx, "packs"); err != nil || len(fs) != 1 || fs[0].Size != int64(len(data)) {
		t.Errorf("list: %v, %v", fs, err)
	}
	if got, err := b.Read(ctx, "packs/one", 0, -1); err != nil || !bytes.Equal(got, data) {
		t.Errorf("read: %d bytes, %v", len(got), err)
	}
	if err := b.Remove(ctx, "packs/one"); err != nil {
		t.Errorf("remove: %v", err)
	}
}

func open(t *testing.T, address string) *Bucket {
	t.Helper()
	b, err := New(address, Keys{"access", "secret"})
	testkit.NoError(t, err)
	return b
}

func TestStorage(t *testing.T) {
	ctx, b := t.Context(), open(t, server(t))
	if _, err := b.Read(ctx, "packs/none", 0, -1); !errors.Is(err, repo.ErrMissing) {
		t.Fatalf("missing: %v", err)
	}
	if fs, err := b.List(ctx, "packs"); err != nil || len(fs) != 0 {
		t.Fatalf("empty: %v, %v", fs, err)
	}
	data := bytes.Repeat([]byte("0123456789"), 700_000)
	for _, name := range []string{"repo", "packs/one", "packs/two", "packs/.upload", "index/three"} {
		testkit.NoError(t, b.Write(ctx, name, data[:4], data[4:]))
	}
	for _, c := range []struct {
		folder string
		want   []string
	}{{"", []string{"repo"}}, {"packs", []string{"one", "two"}}, {"index", []string{"three"}}} {
		fs, err := b.List(ctx, c.folder)
		testkit.NoError(t, err)
		var names []string
		for _, f := range fs {
			names = append(names, f.Name)
			if f.Size != int64(len(data)) {
				t.Errorf("%s has %d bytes", f.Name, f.Size)
			}
		}
		if !slices.Equal(names, c.want) {
			t.Errorf("in %q: %v", c.folder, names)
		}
	}
	for _, c := range []struct{ off, n int64 }{{0, -1}, {0, 10}, {5, 100_000}, {int64(len(data)) - 7, 7}, {3, 0}} {
		want := data[c.off:]
		if c.n >= 0 {
			want = want[:c.n]
		}
		if got, err := b.Read(ctx, "packs/one", c.off, c.n); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%+v: %d bytes, %v", c, len(got), err)
		}
	}
	if _, err := b.Read(ctx, "packs/one", int64(len(data))-3, 10); !errors.Is(err, repo.ErrDamaged) {
		t.Errorf("over the end: %v", err)
	}
	testkit.NoError(t, b.Remove(ctx, "packs/one"))
	if err := b.Remove(ctx, "packs/one"); err != nil {
		t.Errorf("twice: %v", err)
	}
	if _, err := b.Read(ctx, "packs/one", 0, 10); !errors.Is(err, repo.ErrMissing) {
		t.Errorf("removed: %v", err)
	}
}

// TestOutageIsNoDamage: a restore that may lose messages must not give up a pack that exists.
func TestOutageIsNoDamage(t *testing.T) {
	backend := s3mem.New()
	testkit.NoError(t, backend.CreateBucket("mail"))
	real := gofakes3.New(backend).Server()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/packs/") {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		real.ServeHTTP(w, r)
	}))
	defer s.Close()
	b := open(t, "s3+http://"+strings.TrimPrefix(s.URL, "http://")+"/mail?region=us-east-1")
	w, err := repo.NewWriter(t.Context(), b, "cluster")
	testkit.NoError(t, err)
	testkit.NoError(t, errors.Join(w.Close(), b.Write(t.Context(), "packs/"+strings.Repeat("ab", 32), make([]byte, 1000))))
	if _, err := repo.Open(t.Context(), b); !errors.Is(err, repo.ErrNoAnswer) {
		t.Errorf("got %v", err)
	}
}

func TestLock(t *testing.T) {
	ctx, address := t.Context(), server(t)
	a, b := open(t, address), open(t, address)
	release, err := a.Lock(ctx)
	testkit.NoError(t, err)
	if _, err := b.Lock(ctx); !errors.Is(err, repo.ErrLocked) {
		t.Fatalf("a second writer: %v", err)
	}
	testkit.NoError(t, release())
	release, err = b.Lock(ctx)
	testkit.NoError(t, err)
	testkit.NoError(t, release())
	// One that died: nobody keeps its lock alive.
	testkit.NoError(t, b.Write(ctx, lockFolder+"/dead", []byte("x")))
	a.stale = -time.Hour
	release, err = a.Lock(ctx)
	testkit.NoError(t, err)
	testkit.NoError(t, release())
	if fs, err := a.List(ctx, lockFolder); err != nil || len(fs) != 0 {
		t.Errorf("left: %v, %v", fs, err)
	}
}

// TestLostLock: a writer that was silent for so long that another took it for dead
// changes nothing any more, also once that one has ended.
func TestLostLock(t *testing.T) {
	ctx, address := t.Context(), server(t)
	a, b := open(t, address), open(t, address)
	release, err := a.Lock(ctx)
	testkit.NoError(t, err)
	testkit.NoError(t, a.Write(ctx, "packs/one", []byte("1")))
	b.stale = -time.Hour // as if a's lock were old
	other, err := b.Lock(ctx)
	testkit.NoError(t, err)
	testkit.NoError(t, other())
	if err := a.Write(ctx, "packs/two", []byte("2")); !errors.Is(err, repo.ErrLocked) {
		t.Errorf("write: %v", err)
	}
	if err := a.Remove(ctx, "packs/one"); !errors.Is(err, repo.ErrLocked) {
		t.Errorf("remove: %v", err)
	}
	if err := release(); err != nil {
		t.Errorf("release: %v", err)
	}
}

// TestRepo: a repository in a bucket is one as in a directory.
func TestRepo(t *testing.T) {
	ctx, address := t.Context(), server(t)
	w, err := repo.NewWriter(ctx, open(t, address), "00112233.1")
	testkit.NoError(t, err)
	var ids []repo.ID
	for i := range 300 {
		b := bytes.Repeat([]byte{byte(i), byte(i >> 8)}, 40_000)
		id := repo.ID(sha256.Sum256(b))
		ids = append(ids, id)
		testkit.NoError(t, w.Put(ctx, repo.KindBody, id, b))
	}
	testkit.NoError(t, errors.Join(w.Flush(ctx), w.Close()))
	r, err := repo.Open(ctx, open(t, address))
	testkit.NoError(t, err)
	for i, id := range ids {
		if b, err := r.Get(ctx, repo.KindBody, id); err != nil || len(b) != 80_000 || b[0] != byte(i) {
			t.Fatalf("body %d: %v", i, err)
		}
	}
	if v, err := r.Verify(context.Background(), true, func(int64, int64) {}); err != nil || len(v.Problems) > 0 || v.Packs != 2 {
		t.Fatalf("%+v, %v", v, err)
	}
}

func TestAddress(t *testing.T) {
	for _, bad := range []string{"s3://", "s3://host", "s3://host/", "http://host/b", "s3://user:secret@host/b"} {
		if _, err := New(bad, Keys{"a", "b"}); !errors.Is(err, ErrURL) {
			t.Errorf("%s: %v", bad, err)
		}
	}
	for _, bad := range []string{"", "{}", `{"access_key":"a"}`} {
		if _, err := ParseKeys([]byte(bad)); !errors.Is(err, ErrKeys) {
			t.Errorf("%s: %v", bad, err)
		}
	}
}

// TestBrokenDownload: Garage 2.2.0 answers a GET for blocks that it could not store with
// 200 and then closes the connection. Only a repeated break means damage.
func TestBrokenDownload(t *testing.T) {
	var breaks atomic.Int64
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		w.Header().Set("Content-Length", "8")
		fmt.Fprint(w, "half")
		if breaks.Add(-1) < 0 {
			fmt.Fprint(w, "rest")
		}
	}))
	defer s.Close()
	b := open(t, "s3+http://"+strings.TrimPrefix(s.URL, "http://")+"/mail?region=garage")
	breaks.Store(1)
	if got, err := b.Read(t.Context(), "packs/one", 0, -1); err != nil || string(got) != "halfrest" {
		t.Errorf("after one break: %q, %v", got, err)
	}
	breaks.Store(100)
	if _, err := b.Read(t.Context(), "packs/one", 0, -1); !errors.Is(err, repo.ErrDamaged) {
		t.Errorf("after repeated breaks: %v", err)
	}
}
