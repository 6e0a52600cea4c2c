// Package bucket keeps a backup repository in a bucket that speaks S3.
package bucket

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"altmail.se/altmail/mailstore/backup/repo"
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

	firstAnswer time.Duration // the limit for downloads until the server has answered
	hasAnswered atomic.Bool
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
	transport, err := newTransport(u.Scheme == "s3", stallTimeout)
	if err != nil {
		return l, err
	}
	l.Client, err = minio.New(u.Host, &minio.Options{
		Creds:      credentials.NewStaticV4(keys.Access, keys.Secret, ""),
		Secure:     u.Scheme == "s3",
		Region:     u.Query().Get("region"),
		MaxRetries: attempts,
		Transport:  transport,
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
	return &Bucket{
		c:           l.Client,
		name:        l.Name,
		bucket:      l.Bucket,
		prefix:      l.Prefix,
		stale:       lockStale,
		firstAnswer: firstAnswerTimeout,
	}, nil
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

// Read implements repo.Storage.
func (b *Bucket) Read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	if b.hasAnswered.Load() {
		return b.downloadFile(ctx, name, off, n)
	}
	limited, cancel := context.WithTimeout(ctx, b.firstAnswer)
	defer cancel()
	data, err := b.downloadFile(limited, name, off, n)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return nil, fmt.Errorf("read %s: %w: no answer from %s within %s", name, repo.ErrNoAnswer, b.name, b.firstAnswer)
	}
	b.hasAnswered.Store(true)
	return data, err
}

// downloadFile is Read without a time limit. A download that breaks off is repeated. If it keeps
// ending at the same byte, the object is damaged: Garage 2.2.0 answers so for blocks that
// it confirmed on a full disk.
func (b *Bucket) downloadFile(ctx context.Context, name string, off, n int64) ([]byte, error) {
	const attempts = 3
	var ends []int
	for {
		out, err := b.downloadOnce(ctx, name, "", off, n)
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
// An empty version is the current one.
func (b *Bucket) downloadOnce(ctx context.Context, name, version string, off, n int64) (_ []byte, err error) {
	if n == 0 {
		return nil, nil // a range of nothing can't be asked for
	}
	o := minio.GetObjectOptions{VersionID: version}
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
		SendContentMd5:   true, // Amazon and Backblaze demand a checksum with object lock
		ContentType:      "application/octet-stream",
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", name, classifyError(err))
	}
	b.hasAnswered.Store(true)
	return nil
}

// Remove implements repo.Storage.
func (b *Bucket) Remove(ctx context.Context, name string) error {
	return b.RemoveVersion(ctx, name, "")
}

// classifyError adds repo.ErrFull or repo.ErrDenied to a server's refusal. S3 has no code for a
// quota. Ceph 16.2.15 answers 403 QuotaExceeded, and other servers name it only in the message.
func classifyError(err error) error {
	r := minio.ToErrorResponse(err)
	switch {
	case r.StatusCode == http.StatusInsufficientStorage, strings.Contains(strings.ToLower(r.Code+r.Message), "quota"):
		return fmt.Errorf("%w: %w", err, repo.ErrFull)
	case r.Code == "AccessDenied":
		return fmt.Errorf("%w: %w", repo.ErrDenied, err)
	}
	return err
}
