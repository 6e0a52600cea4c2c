package bucket

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/backup/repo"
)

// startFilteredServer returns the address of a bucket. It gets the requests for which filter
// returns the status 0.
func startFilteredServer(t *testing.T, clock gofakes3.TimeSource, filter func(*http.Request) (status int, body string)) string {
	backend := s3mem.New(s3mem.WithTimeSource(clock))
	testkit.NoError(t, backend.CreateBucket("mail"))
	real := gofakes3.New(backend, gofakes3.WithTimeSource(clock), gofakes3.WithTimeSkewLimit(0)).Server()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status, body := filter(r)
		if status == 0 {
			real.ServeHTTP(w, r)
			return
		}
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
	t.Cleanup(s.Close)
	return "s3+" + s.URL + "/mail?region=us-east-1"
}

func formatRefusal(code string) string { return "<Error><Code>" + code + "</Code></Error>" }

// TestRefusedWrites: Amazon documents that it refuses a PUT without a checksum in a bucket with
// object lock. Ceph 16.2.15 reports a quota as shown.
func TestRefusedWrites(t *testing.T) {
	b := open(t, startFilteredServer(t, gofakes3.DefaultTimeSource(), func(r *http.Request) (int, string) {
		switch {
		case r.Header.Get("Content-MD5") == "":
			return http.StatusBadRequest, formatRefusal("InvalidRequest")
		case strings.HasSuffix(r.URL.Path, "/large"):
			return http.StatusForbidden, formatRefusal("QuotaExceeded")
		}
		return 0, ""
	}))
	testkit.NoError(t, b.Write(t.Context(), "small", []byte("x")))
	if err := b.Write(t.Context(), "large", []byte("x")); !errors.Is(err, repo.ErrFull) {
		t.Errorf("over the quota: %v", err)
	}
}

// TestLockWithoutDelete: keys that may not delete release their lock, and take over a stale one.
func TestLockWithoutDelete(t *testing.T) {
	var mayDelete atomic.Bool
	address := startFilteredServer(t, gofakes3.DefaultTimeSource(), func(r *http.Request) (int, string) {
		if r.Method == http.MethodDelete && !mayDelete.Load() {
			return http.StatusForbidden, formatRefusal("AccessDenied")
		}
		return 0, ""
	})
	ctx, a, b := t.Context(), open(t, address), open(t, address)
	lockAndRelease := func() {
		t.Helper()
		release, err := b.Lock(ctx)
		testkit.NoError(t, err)
		testkit.NoError(t, release())
	}
	lockAndRelease()
	release, err := a.Lock(ctx)
	testkit.NoError(t, err)
	if _, err := b.Lock(ctx); !errors.Is(err, repo.ErrLocked) {
		t.Fatalf("a second writer: %v", err)
	}
	testkit.NoError(t, release())

	release, err = a.Lock(ctx)
	testkit.NoError(t, err)
	b.stale = -time.Hour
	lockAndRelease()
	if err := a.Write(ctx, "packs/one", []byte("1")); !errors.Is(err, repo.ErrLocked) {
		t.Errorf("a write after the lock was taken over: %v", err)
	}
	testkit.NoError(t, release())

	mayDelete.Store(true)
	lockAndRelease()
	if locks, err := b.List(ctx, lockFolder); err != nil || len(locks) > 0 {
		t.Errorf("left: %v, %v", locks, err)
	}
}

// TestRenewRetention: an old pack stays locked for the bucket's period, by the server's clock.
func TestRenewRetention(t *testing.T) {
	const day = 24 * time.Hour
	clock := gofakes3.FixedTimeSource(time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC))
	var retentions sync.Map
	var renewals atomic.Int64
	var isDenied atomic.Bool
	b := open(t, startFilteredServer(t, clock, func(r *http.Request) (int, string) {
		switch query := r.URL.Query(); {
		case query.Has("versioning"):
			return http.StatusOK, "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
		case query.Has("object-lock"):
			return http.StatusOK, "<ObjectLockConfiguration><Rule><DefaultRetention>" +
				"<Mode>COMPLIANCE</Mode><Days>28</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
		case !query.Has("retention"):
			return 0, ""
		case r.Method == http.MethodPut:
			body, err := io.ReadAll(r.Body)
			if err != nil || isDenied.Load() {
				return http.StatusForbidden, formatRefusal("AccessDenied")
			}
			renewals.Add(1)
			retentions.Store(r.URL.Path, string(body))
			return http.StatusOK, ""
		}
		if body, ok := retentions.Load(r.URL.Path); ok {
			return http.StatusOK, body.(string)
		}
		return http.StatusNotFound, formatRefusal("NoSuchObjectLockConfiguration")
	}))
	ctx := t.Context()
	renew := func() (Retention, error) {
		w, err := repo.NewWriter(ctx, b, "cluster")
		testkit.NoError(t, err)
		defer w.Close()
		testkit.NoError(t, b.Write(ctx, "packs/old", []byte("x")))
		return b.RenewRetention(ctx)
	}
	for range 40 {
		renewed, err := renew()
		testkit.NoError(t, err)
		read, err := b.ReadRetention(ctx)
		testkit.NoError(t, err)
		if left := read.Until.Sub(clock.Now()); left < 28*day || left > 35*day || !read.Until.Equal(renewed.Until) {
			t.Fatalf("at %s: renewed %+v, read %+v", clock.Now(), renewed, read)
		}
		clock.Advance(day)
	}
	if n := renewals.Load(); n != 10 {
		t.Errorf("%d renewals of two files in 40 days, want one each on every eighth day", n)
	}
	isDenied.Store(true)
	if _, err := renew(); !errors.Is(err, repo.ErrDenied) {
		t.Errorf("without the right: %v", err)
	}
	if _, err := open(t, server(t)).ReadRetention(ctx); !errors.Is(err, ErrNoRetention) {
		t.Errorf("without object lock: %v", err)
	}
}

// TestSilentServer: the gateway of Ceph 16.2.15 accepts requests while its OSD is frozen.
func TestSilentServer(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/half" {
			w.(http.Flusher).Flush()
		}
		<-r.Context().Done()
	}))
	defer s.Close()
	b := open(t, "s3+"+s.URL+"/mail?region=default")
	b.firstAnswer = 50 * time.Millisecond
	if _, err := repo.Open(t.Context(), b); !errors.Is(err, repo.ErrNoAnswer) {
		t.Errorf("open: %v", err)
	}

	transport, err := newTransport(false, 200*time.Millisecond)
	testkit.NoError(t, err)
	response, err := (&http.Client{Transport: transport}).Get(s.URL + "/half")
	if err == nil { // on a busy machine, the header can be late too
		defer response.Body.Close()
		_, err = io.ReadAll(response.Body)
	}
	if err == nil || (response != nil && !errors.Is(err, os.ErrDeadlineExceeded)) {
		t.Errorf("a download that stalls: %v", err)
	}
}
