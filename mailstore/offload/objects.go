package offload

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/backup/bucket"
)

// Object names one upload of a body within its group. The suffix is random, so no name is
// written twice (O3).
type Object struct {
	Body   cluster.BodyID
	Suffix uint64
}

// String returns BODYID-SUFFIX in lower-case hexadecimal, which sorts like the body ids.
func (o Object) String() string { return fmt.Sprintf("%x-%016x", o.Body[:], o.Suffix) }

// MarshalText implements encoding.TextMarshaler.
func (o Object) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText accepts exactly what String returns.
func (o *Object) UnmarshalText(name []byte) (err error) {
	o.Suffix, err = parseName(string(name), o.Body[:])
	return err
}

// parseName reads the form HEAD-TAIL. It fills head, and TAIL has 8 bytes.
func parseName(name string, head []byte) (tail uint64, err error) {
	b, err := hex.DecodeString(strings.Replace(name, "-", "", 1))
	if err != nil || len(b) != len(head)+8 || name != fmt.Sprintf("%x-%x", b[:len(head)], b[len(head):]) {
		return 0, fmt.Errorf("invalid object name %q", name)
	}
	copy(head, b)
	return binary.BigEndian.Uint64(b[len(head):]), nil
}

// newRandom returns a random number other than 0.
func newRandom() uint64 {
	var b [8]byte
	rand.Read(b[:]) // never fails (crypto/rand)
	return max(binary.BigEndian.Uint64(b[:]), 1)
}

const (
	// attempts is how often minio-go tries one request. The callers repeat their work later.
	attempts = 2
	// pageSize is the number of names that one listing returns.
	pageSize = 1000
	// requestTimeout is how long a background request may show no progress. The kernel's buffers and the
	// store's disk show none, so it gets a second more for each slowRate bytes.
	requestTimeout = 20 * time.Second
	slowRate       = 256 << 10
)

// errWrongObject means that the store answered, but not with the body.
var errWrongObject = errors.New("the object is missing or has wrong bytes")

// Folder is the prefix of one attachment in a bucket. It is safe for concurrent use.
type Folder struct{ at bucket.Location }

// OpenFolder returns the folder that s describes. It makes no connection.
func OpenFolder(s *Settings) (*Folder, error) {
	at, err := bucket.Locate(s.Address, s.Keys, attempts)
	if err != nil {
		return nil, err
	}
	at.Prefix += s.Prefix + "/"
	return &Folder{at}, nil
}

func objectKey(g cluster.GroupID, o Object) string { return fmt.Sprintf("%d/%s", g, o) }

func limitRequest(ctx context.Context, size int) (context.Context, context.CancelFunc) {
	return cluster.WithStallTimeout(ctx, requestTimeout+time.Duration(size/slowRate)*time.Second)
}

// Upload stores a sealed body. Success proves nothing until Download has returned it (O2).
func (f *Folder) Upload(ctx context.Context, g cluster.GroupID, o Object, data []byte) error {
	return f.putKey(ctx, objectKey(g, o), data)
}

// Restore stores a body from a backup and reads it back (O2), in up to three attempts. With
// mayExist it first looks for a good object. No cluster may use the folder yet.
func (f *Folder) Restore(ctx context.Context, g cluster.GroupID, o Object, data []byte, mayExist bool) (err error) {
	if mayExist {
		_, err = f.Download(ctx, g, o, uint32(len(data)))
		if err == nil {
			return nil
		}
	}
	for range readBacks {
		err = f.uploadAndReadBack(ctx, g, o, data)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return err
		}
	}
	return fmt.Errorf("%w %s: %w; check that the store is up and not full, and run the same command again",
		ErrUnsuitable, f.at.Name, err)
}

func (f *Folder) uploadAndReadBack(ctx context.Context, g cluster.GroupID, o Object, data []byte) error {
	if err := f.Upload(ctx, g, o, data); err != nil {
		return err
	}
	_, err := f.Download(ctx, g, o, uint32(len(data)))
	return err
}

// putKey sends one PUT with Content-MD5, the only checksum that every measured store checks.
func (f *Folder) putKey(ctx context.Context, key string, data []byte) error {
	ctx, cancel := limitRequest(ctx, len(data))
	defer cancel()
	_, err := f.at.Client.PutObject(ctx, f.at.Bucket, f.at.Prefix+key, bytes.NewReader(data), int64(len(data)), minio.PutObjectOptions{
		Progress:             uploadProgress{ctx},
		DisableMultipart:     true,
		SendContentMd5:       true,
		DisableContentSha256: true,
		ContentType:          "application/octet-stream",
	})
	return explainError("write to", err)
}

// uploadProgress reports the progress of an upload. minio-go calls its Read with the bytes that it sends.
type uploadProgress struct{ ctx context.Context }

func (u uploadProgress) Read(sent []byte) (int, error) {
	cluster.ReportProgress(u.ctx)
	return len(sent), nil
}

// Download returns a sealed body of size bytes that matches its id.
func (f *Folder) Download(ctx context.Context, g cluster.GroupID, o Object, size uint32) ([]byte, error) {
	ctx, cancel := limitRequest(ctx, int(size))
	defer cancel()
	data := make([]byte, size)
	if err := f.readRange(ctx, objectKey(g, o), data, 0); err != nil {
		return nil, err
	}
	if sha256.Sum256(data) != o.Body {
		return nil, errWrongObject
	}
	return data, nil
}

// readRange fills p from an offset of an object, with one GET.
func (f *Folder) readRange(ctx context.Context, key string, p []byte, off int64) error {
	var opts minio.GetObjectOptions
	if err := opts.SetRange(off, off+int64(len(p))-1); err != nil {
		return err
	}
	r, info, _, err := minio.Core{Client: f.at.Client}.GetObject(ctx, f.at.Bucket, f.at.Prefix+key, opts)
	e := minio.ToErrorResponse(err)
	if e.Code == minio.NoSuchKey || e.StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return errWrongObject
	}
	if err != nil {
		return explainError("read from", err)
	}
	if info.Size >= 0 && info.Size != int64(len(p)) {
		return errors.Join(errWrongObject, r.Close())
	}
	for block := range slices.Chunk(p, blockSize) {
		if _, err := io.ReadFull(r, block); err != nil {
			return explainError("read from", errors.Join(err, r.Close()))
		}
		cluster.ReportProgress(ctx)
	}
	return explainError("read from", r.Close())
}

// listNames returns the first names in a subfolder that sort above after, ascending, and
// whether more may follow.
func (f *Folder) listNames(ctx context.Context, folder, after string) (names []string, more bool, err error) {
	ctx, cancel := limitRequest(ctx, 0)
	defer cancel()
	opts := minio.ListObjectsOptions{Prefix: f.at.Prefix + folder + "/", Recursive: true, MaxKeys: pageSize}
	if after != "" {
		opts.StartAfter = opts.Prefix + after
	}
	for o := range f.at.Client.ListObjectsIter(ctx, f.at.Bucket, opts) {
		if o.Err != nil {
			return nil, false, explainError("list", o.Err)
		}
		name, ok := strings.CutPrefix(o.Key, opts.Prefix)
		if ok && name == "" {
			continue // some tools store the folder as an object
		}
		if !ok || name <= after {
			return nil, false, errors.New("the store does not list objects in the order of their names")
		}
		names = append(names, name)
		after = name
		if len(names) == pageSize {
			return names, true, nil
		}
	}
	// In minio-go 7.4.1, the iterator ends without an error if its context ends between pages.
	return names, false, explainError("list", ctx.Err())
}

func (f *Folder) deleteKey(ctx context.Context, key string) error {
	ctx, cancel := limitRequest(ctx, 0)
	defer cancel()
	err := f.at.Client.RemoveObject(ctx, f.at.Bucket, f.at.Prefix+key, minio.RemoveObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil
	}
	return explainError("delete from", err)
}

// explainError adds the action to an error of minio-go, and drops the URL of the request.
func explainError(action string, err error) error {
	if err == nil {
		return nil
	}
	if u, ok := errors.AsType[*url.Error](err); ok {
		err = u.Err
	}
	return fmt.Errorf("%s the bucket: %w", action, err)
}

// Check returns an error unless the bucket keeps objects until they are deleted, and no
// longer (O11), and the keys allow every request that offloading makes.
func (f *Folder) Check(ctx context.Context) error {
	data := []byte(rand.Text())
	if err := f.putKey(ctx, probeKey, data); err != nil {
		return err
	}
	err := f.checkProbe(ctx, data)
	deleteErr := f.deleteKey(ctx, probeKey)
	if err != nil {
		return err
	}
	if deleteErr != nil {
		return deleteErr
	}
	return f.checkRetention(ctx)
}

// The probe is the object that Check writes and deletes.
const (
	probeFolder = "probe"
	probeKey    = probeFolder + "/probe"
)

var errNoRange = errors.New("the store does not return a range of an object that it just accepted; is it full?")

// checkProbe returns an error unless the store lists the probe and returns a range of its data.
func (f *Folder) checkProbe(ctx context.Context, data []byte) error {
	const offset, length = 3, 4
	part := make([]byte, length)
	err := f.readRange(ctx, probeKey, part, offset)
	if errors.Is(err, errWrongObject) {
		return errNoRange
	}
	if err != nil {
		return err
	}
	if !bytes.Equal(part, data[offset:offset+length]) {
		return errNoRange
	}

	names, _, err := f.listNames(ctx, probeFolder, "")
	if err != nil {
		return err
	}
	if len(names) == 0 {
		return errors.New("the store does not list an object that it just accepted; use one with consistent listings")
	}
	return nil
}

// checkRetention refuses versioning and rules that expire or archive objects.
func (f *Folder) checkRetention(ctx context.Context) error {
	ctx, cancel := limitRequest(ctx, 0)
	defer cancel()
	// Garage 2.2.0 answers a query for lifecycle rules with a bare 404 if there are none.
	isFailure := func(err error) bool {
		status := minio.ToErrorResponse(err).StatusCode
		return err != nil && status != http.StatusNotFound && status != http.StatusNotImplemented
	}
	versioning, err := f.at.Client.GetBucketVersioning(ctx, f.at.Bucket)
	if isFailure(err) {
		return explainError("read the versioning of", err)
	}
	if versioning.Status != "" {
		return errors.New("the bucket has or had versioning, which keeps deleted mail; use a bucket without it")
	}
	rules, err := f.at.Client.GetBucketLifecycle(ctx, f.at.Bucket)
	if isFailure(err) {
		return explainError("read the lifecycle rules of", err)
	}
	if err != nil {
		return nil // the bucket has no rules
	}
	for _, r := range rules.Rules {
		if r.Status == "Enabled" && (!r.Expiration.IsNull() || !r.Transition.IsNull()) {
			return fmt.Errorf("the bucket's lifecycle rule %q would delete or archive mail; remove the rule", r.ID)
		}
	}
	return nil
}
