// Package bucket keeps a backup repository in a bucket that speaks S3.
package bucket

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"altmail.se/altmail/mailstore/backup/repo"
)

// To lock, a writer puts its own object under lockFolder and then lists the others.
// Two simultaneous writers both back off. A lock not refreshed for lockStale belongs
// to a dead writer. All times are the server's.
const (
	lockFolder = "locks"
	lockEvery  = 2 * time.Minute
	lockStale  = 10 * time.Minute
)

// The errors of this package.
var (
	ErrURL  = errors.New("invalid bucket address: use s3://HOST/BUCKET or s3://HOST/BUCKET/FOLDER, with ?region=NAME if needed and without keys; s3+http:// uses no TLS")
	ErrKeys = errors.New("invalid S3 key file: expected JSON with access_key and secret_key")
)

// Keys are the credentials of a bucket.
type Keys struct {
	Access string `json:"access_key"`
	Secret string `json:"secret_key"`
}

// ParseKeys reads a file of keys. Its error never quotes the file.
func ParseKeys(b []byte) (k Keys, err error) {
	if json.Unmarshal(b, &k) != nil || k.Access == "" || k.Secret == "" {
		return k, ErrKeys
	}
	return k, nil
}

// Is reports whether a repository's name is the address of a bucket.
func Is(name string) bool {
	return strings.HasPrefix(name, "s3://") || strings.HasPrefix(name, "s3+http://")
}

// Bucket is a repository's storage in a bucket. An object there is written whole
// or not at all. The server's answer does not prove that it is stored; package repo
// reads it back.
type Bucket struct {
	c      *minio.Client
	name   string
	bucket string
	prefix string
	stale  time.Duration
	lock   atomic.Pointer[string] // the object that keeps others out, or nil
}

var _ repo.Storage = (*Bucket)(nil)

// Location is a folder in a bucket, with a client for its server.
type Location struct {
	Client *minio.Client
	Name   string // the address without its query
	Bucket string
	Prefix string // empty, or ends with a slash
}

// Locate parses an address and makes no connection. A request is tried up to attempts times;
// 0 is minio-go's default. s3+http uses no TLS: the data is sealed, but the names of objects
// and the reader's identity are visible.
func Locate(address string, keys Keys, attempts int) (l Location, err error) {
	u, err := url.Parse(address)
	if err != nil || !Is(address) || u.Host == "" || u.User != nil {
		return l, ErrURL
	}
	l.Name = u.Scheme + "://" + u.Host + u.Path
	l.Bucket, l.Prefix, _ = strings.Cut(strings.Trim(u.Path, "/"), "/")
	if l.Bucket == "" {
		return l, ErrURL
	}
	if l.Prefix != "" {
		l.Prefix += "/"
	}
	l.Client, err = minio.New(u.Host, &minio.Options{
		Creds:      credentials.NewStaticV4(keys.Access, keys.Secret, ""),
		Secure:     u.Scheme == "s3",
		Region:     u.Query().Get("region"),
		MaxRetries: attempts,
	})
	if err != nil {
		return l, fmt.Errorf("%w: %w", ErrURL, err)
	}
	return l, nil
}

// New returns the storage at an address; see Locate.
func New(address string, keys Keys) (*Bucket, error) {
	l, err := Locate(address, keys, 0)
	if err != nil {
		return nil, err
	}
	return &Bucket{c: l.Client, name: l.Name, bucket: l.Bucket, prefix: l.Prefix, stale: lockStale}, nil
}

func (b *Bucket) String() string { return b.name }

// listObjects lists the direct children of a folder.
func (b *Bucket) listObjects(ctx context.Context, folder string) ([]minio.ObjectInfo, error) {
	prefix := b.prefix
	if folder != "" {
		prefix += folder + "/"
	}
	var out []minio.ObjectInfo
	for o := range b.c.ListObjects(ctx, b.bucket, minio.ListObjectsOptions{Prefix: prefix}) {
		if o.Err != nil {
			return nil, fmt.Errorf("list bucket: %w", o.Err)
		}
		o.Key = strings.TrimPrefix(o.Key, prefix)
		if o.Key != "" && !repo.Hidden(o.Key) && !strings.Contains(o.Key, "/") {
			out = append(out, o)
		}
	}
	return out, ctx.Err()
}

// List implements repo.Storage.
func (b *Bucket) List(ctx context.Context, folder string) (out []repo.File, err error) {
	objects, err := b.listObjects(ctx, folder)
	if err != nil {
		return nil, err
	}
	for _, o := range objects {
		out = append(out, repo.File{Name: o.Key, Size: o.Size})
	}
	return out, nil
}

// Read implements repo.Storage. A download that breaks off is repeated. If it keeps
// ending at the same byte, the object is damaged: Garage 2.2.0 answers so for blocks that
// it confirmed on a full disk.
func (b *Bucket) Read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	const attempts = 3
	var ends []int
	for {
		out, err := b.downloadOnce(ctx, name, off, n)
		if err == nil {
			return out, nil
		}
		if !errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, err
		}
		ends = append(ends, len(out))
		if len(ends) < attempts {
			continue
		}
		if slices.Min(ends) == slices.Max(ends) {
			err = fmt.Errorf("%w: the server sends only part of %s", repo.ErrDamaged, name)
		}
		return nil, err
	}
}

// downloadOnce is one attempt of Read. After an error it returns the bytes that did arrive.
func (b *Bucket) downloadOnce(ctx context.Context, name string, off, n int64) (_ []byte, err error) {
	if n == 0 {
		return nil, nil // a range of nothing can't be asked for
	}
	var o minio.GetObjectOptions
	switch {
	case n > 0:
		err = o.SetRange(off, off+n-1)
	case off > 0:
		err = o.SetRange(off, 0)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	r, err := b.c.GetObject(ctx, b.bucket, b.prefix+name, o)
	if err != nil {
		return nil, readError(name, err)
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	out, err := io.ReadAll(r)
	if err != nil {
		return out, readError(name, err)
	}
	if n > 0 && int64(len(out)) != n {
		return nil, fmt.Errorf("%w: %s ends too early", repo.ErrDamaged, name)
	}
	return out, nil
}

func readError(name string, err error) error {
	switch minio.ToErrorResponse(err).Code {
	case "NoSuchKey":
		return fmt.Errorf("%w: %s", repo.ErrMissing, name)
	case "InvalidRange":
		return fmt.Errorf("%w: %s ends too early", repo.ErrDamaged, name)
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("read %s: %w", name, err) // Read decides whether that is damage
	}
	return fmt.Errorf("read %s: %w: %w", name, repo.ErrNoAnswer, err)
}

// checkOwnLock returns repo.ErrLocked if another writer has removed this writer's lock as
// stale. This writer's view of the repository may then be outdated, and it must change
// nothing.
func (b *Bucket) checkOwnLock(ctx context.Context) error {
	name := b.lock.Load()
	if name == nil {
		return nil
	}
	_, err := b.c.StatObject(ctx, b.bucket, b.prefix+*name, minio.StatObjectOptions{})
	if err != nil && minio.ToErrorResponse(err).Code == "NoSuchKey" {
		return fmt.Errorf("%w: it took over the lock, which this process did not renew in time (%s)", repo.ErrLocked, b.name)
	}
	if err != nil {
		return fmt.Errorf("lock bucket: %w", err)
	}
	return nil
}

// Write implements repo.Storage.
func (b *Bucket) Write(ctx context.Context, name string, parts ...[]byte) error {
	if err := b.checkOwnLock(ctx); err != nil {
		return err
	}
	// Upload in one piece, so that no parts are left behind, and from a seekable reader,
	// because the client retries only those when the server is busy.
	data := slices.Concat(parts...)
	_, err := b.c.PutObject(ctx, b.bucket, b.prefix+name, bytes.NewReader(data), int64(len(data)), minio.PutObjectOptions{
		DisableMultipart: true,
		ContentType:      "application/octet-stream",
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

// Remove implements repo.Storage.
func (b *Bucket) Remove(ctx context.Context, name string) error {
	if err := b.checkOwnLock(ctx); err != nil {
		return err
	}
	err := b.c.RemoveObject(ctx, b.bucket, b.prefix+name, minio.RemoveObjectOptions{})
	if err != nil && minio.ToErrorResponse(err).Code != "NoSuchKey" {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	return nil
}

// Lock implements repo.Storage.
func (b *Bucket) Lock(ctx context.Context) (release func() error, err error) {
	var id [16]byte
	rand.Read(id[:]) // never fails (crypto/rand)
	own := hex.EncodeToString(id[:])
	name := lockFolder + "/" + own
	if err := b.Write(ctx, name, []byte("x")); err != nil {
		return nil, err
	}
	if err := b.checkNoOtherLock(ctx, own); err != nil {
		return nil, errors.Join(err, b.Remove(context.WithoutCancel(ctx), name))
	}
	b.lock.Store(&name)
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() { b.refreshLock(life, name) })
	return func() error {
		end()
		wg.Wait()
		b.lock.Store(nil)
		return b.Remove(context.WithoutCancel(ctx), name)
	}, nil
}

// refreshLock writes the lock again and again until ctx ends.
func (b *Bucket) refreshLock(ctx context.Context, name string) {
	t := time.NewTicker(lockEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		// The next refresh makes up for a failed one; there is time for four. A lock
		// that another writer removed is not recreated.
		if err := b.Write(ctx, name, []byte("x")); err != nil && ctx.Err() != nil {
			return
		}
	}
}

// checkNoOtherLock returns ErrLocked if another writer has a live lock. It removes stale locks.
func (b *Bucket) checkNoOtherLock(ctx context.Context, own string) error {
	all, err := b.listObjects(ctx, lockFolder)
	if err != nil {
		return err
	}
	var mine time.Time
	for _, o := range all {
		if o.Key == own {
			mine = o.LastModified
		}
	}
	if mine.IsZero() {
		return errors.New("the S3 server does not list a file that was just written; use a server with consistent listings")
	}
	for _, o := range all {
		if o.Key == own {
			continue
		}
		if mine.Sub(o.LastModified) <= b.stale {
			return fmt.Errorf("%w (%s)", repo.ErrLocked, b.name)
		}
		if err := b.Remove(ctx, lockFolder+"/"+o.Key); err != nil {
			return err
		}
	}
	return nil
}
