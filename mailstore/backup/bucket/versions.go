package bucket

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/mailstore/backup/repo"
)

var _ repo.Versioned = (*Bucket)(nil)

// KeepsVersions implements repo.Versioned. It returns false if the server does not say.
func (b *Bucket) KeepsVersions(ctx context.Context) (bool, error) {
	config, err := b.c.GetBucketVersioning(ctx, b.bucket)
	if isUnsupported(err) || errors.Is(classifyError(err), repo.ErrDenied) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("read the bucket's versioning: %w", err)
	}
	return config.Enabled(), nil
}

// isUnsupported reports whether the server lacks a call, or the setting that the call asks for.
func isUnsupported(err error) bool {
	switch minio.ToErrorResponse(err).StatusCode {
	case http.StatusBadRequest, http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotImplemented:
		return true
	}
	return false
}

// ListVersions implements repo.Versioned. It keeps the server's order and does not sort by time,
// because Ceph 16.2.15 changes the time of a version when its retention is extended.
func (b *Bucket) ListVersions(ctx context.Context, prefix string) (map[string][]repo.FileVersion, error) {
	files := map[string][]repo.FileVersion{}
	options := minio.ListObjectsOptions{Prefix: b.prefix + prefix, Recursive: true, WithVersions: true}
	for o := range b.c.ListObjectsIter(ctx, b.bucket, options) {
		if o.Err != nil {
			return nil, fmt.Errorf("list the bucket's versions: %w", classifyError(o.Err))
		}
		name := strings.TrimPrefix(o.Key, b.prefix)
		files[name] = append(files[name], repo.FileVersion{
			ID:       o.VersionID,
			Size:     o.Size,
			Time:     o.LastModified,
			IsMarker: o.IsDeleteMarker,
		})
	}
	return files, ctx.Err()
}

// ReadVersion implements repo.Versioned.
func (b *Bucket) ReadVersion(ctx context.Context, name, version string) ([]byte, error) {
	return b.downloadOnce(ctx, name, version, 0, -1)
}

// RemoveVersion implements repo.Versioned. An empty version stands for an ordinary deletion.
func (b *Bucket) RemoveVersion(ctx context.Context, name, version string) error {
	if err := b.checkOwnLock(ctx); err != nil {
		return err
	}
	err := b.c.RemoveObject(ctx, b.bucket, b.prefix+name, minio.RemoveObjectOptions{VersionID: version})
	if err != nil && minio.ToErrorResponse(err).Code != "NoSuchKey" {
		return fmt.Errorf("remove %s: %w", name, classifyError(err))
	}
	return nil
}
