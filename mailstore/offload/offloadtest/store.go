// Package offloadtest runs an S3 store in memory that fails on request.
package offloadtest

import (
	"bytes"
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
	"altmail.se/altmail/mailstore/backup/bucket"
)

const bucketName = "mail"

// Keys are accepted by every Store.
var Keys = bucket.Keys{Access: "access", Secret: "the-secret-of-the-bucket"}

// A Fault sees each request first, and reports whether it has answered it.
type Fault func(http.ResponseWriter, *http.Request) bool

// Refuse answers every request with an error that minio-go does not retry.
func Refuse(w http.ResponseWriter, _ *http.Request) bool {
	w.WriteHeader(http.StatusForbidden)
	return true
}

// Hang answers no request.
func Hang(_ http.ResponseWriter, r *http.Request) bool {
	// The server notices a closed connection only after the request's body.
	if _, err := io.Copy(io.Discard, r.Body); err == nil {
		<-r.Context().Done()
	}
	return true
}

// IsRead reports whether a request asks for the bytes of an object.
func IsRead(r *http.Request) bool { return r.Method == http.MethodGet && r.Header.Get("Range") != "" }

// Store is a server with one bucket.
type Store struct {
	Address string // for altmail bucket attach
	Backend *s3mem.Backend

	t     testing.TB
	fault atomic.Pointer[Fault]
	reads atomic.Int64
}

// NewStore starts a store that ends with the test.
func NewStore(t testing.TB) *Store {
	s := &Store{t: t, Backend: s3mem.New()}
	testkit.NoError(t, s.Backend.CreateBucket(bucketName))
	s3 := gofakes3.New(s.Backend).Server()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if IsRead(r) {
			s.reads.Add(1)
		}
		if f := s.fault.Load(); f != nil && *f != nil && (*f)(w, r) {
			return
		}
		if r.URL.Query().Has("lifecycle") {
			w.WriteHeader(http.StatusNotFound) // like Garage; gofakes3 would list the bucket
			return
		}
		s3.ServeHTTP(w, r)
	}))
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	s.Address = "s3+http://" + strings.TrimPrefix(server.URL, "http://") + "/" + bucketName + "?region=us-east-1"
	return s
}

// SetFault replaces the fault; nil ends it.
func (s *Store) SetFault(f Fault) { s.fault.Store(&f) }

// CountReads returns the number of requests for the bytes of objects.
func (s *Store) CountReads() int { return int(s.reads.Load()) }

// AwaitReads waits until CountReads has reached n.
func (s *Store) AwaitReads(n int) {
	s.t.Helper()
	testkit.WaitUntil(s.t, time.Minute, fmt.Sprint(n, " reads"), func() bool { return s.CountReads() >= n })
}

// ListKeys returns the keys of all objects, ascending.
func (s *Store) ListKeys() (keys []string) {
	s.t.Helper()
	list, err := s.Backend.ListBucket(bucketName, nil, gofakes3.ListBucketPage{})
	testkit.NoError(s.t, err)
	for _, o := range list.Contents {
		keys = append(keys, o.Key)
	}
	return keys
}

// ListBodies is ListKeys without the marks of the owner.
func (s *Store) ListBodies() []string {
	s.t.Helper()
	return slices.DeleteFunc(s.ListKeys(), func(key string) bool { return strings.Contains(key, "/owner/") })
}

// ReadObject returns the bytes of an object.
func (s *Store) ReadObject(key string) []byte {
	s.t.Helper()
	o, err := s.Backend.GetObject(bucketName, key, nil)
	testkit.NoError(s.t, err)
	data, err := io.ReadAll(o.Contents)
	testkit.NoError(s.t, err)
	testkit.NoError(s.t, o.Contents.Close())
	return data
}

// WriteObject creates or replaces an object.
func (s *Store) WriteObject(key string, data []byte) {
	s.t.Helper()
	meta := map[string]string{"Last-Modified": time.Now().UTC().Format(http.TimeFormat)}
	_, err := s.Backend.PutObject(bucketName, key, meta, bytes.NewReader(data), int64(len(data)), nil)
	testkit.NoError(s.t, err)
}

// DeleteObject removes an object.
func (s *Store) DeleteObject(key string) {
	s.t.Helper()
	_, err := s.Backend.DeleteObject(bucketName, key)
	testkit.NoError(s.t, err)
}
