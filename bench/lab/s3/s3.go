// Package s3 gives tests and benchmarks access to an S3 store that the package garage or ceph has
// started.
package s3

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// Bucket is the name of the bucket that each store begins with.
const Bucket = "mail"

// Access is an endpoint of a store, with the keys of one user.
type Access struct {
	Endpoint             string // HOST:PORT, without TLS
	Region               string
	AccessKey, SecretKey string
	// KeyFile is the path of the keys, in the form that --s3-keys and --repo-keys take.
	KeyFile string
	// Client does not retry.
	Client *minio.Client
}

// NewAccess writes the key file into dir. It makes no connection.
func NewAccess(dir, endpoint, region, accessKey, secretKey string) (*Access, error) {
	client, err := minio.New(endpoint, &minio.Options{
		Creds:      credentials.NewStaticV4(accessKey, secretKey, ""),
		Region:     region,
		MaxRetries: 1,
	})
	if err != nil {
		return nil, err
	}
	keyFile := filepath.Join(dir, "s3-keys-"+accessKey+".json")
	keys := fmt.Appendf(nil, "{\"access_key\": %q, \"secret_key\": %q}\n", accessKey, secretKey)
	if err := os.WriteFile(keyFile, keys, 0o600); err != nil {
		return nil, err
	}
	return &Access{Endpoint: endpoint, Region: region, AccessKey: accessKey, SecretKey: secretKey, KeyFile: keyFile, Client: client}, nil
}

// Address returns the address of a folder in Bucket, or of all of it if folder is empty.
func (a *Access) Address(folder string) string { return a.AddressIn(Bucket, folder) }

// AddressIn is like Address for any bucket.
func (a *Access) AddressIn(bucket, folder string) string {
	return strings.TrimSuffix("s3+http://"+a.Endpoint+"/"+bucket+"/"+folder, "/") + "?region=" + a.Region
}

// CheckBucket returns an error unless the store lists Bucket.
func (a *Access) CheckBucket(ctx context.Context) error {
	for o := range a.Client.ListObjectsIter(ctx, Bucket, minio.ListObjectsOptions{MaxKeys: 1}) {
		return o.Err
	}
	return ctx.Err()
}

// ListBodies returns the keys of the offloaded bodies that begin with prefix.
func (a *Access) ListBodies(ctx context.Context, prefix string) ([]string, error) {
	return a.listKeys(ctx, prefix, false)
}

// ListMarks returns the keys of the marks by which a cluster shows that it owns its folder. Only
// one history may own a prefix (O6).
func (a *Access) ListMarks(ctx context.Context) ([]string, error) {
	return a.listKeys(ctx, "", true)
}

func (a *Access) listKeys(ctx context.Context, prefix string, marks bool) ([]string, error) {
	var keys []string
	for o := range a.Client.ListObjectsIter(ctx, Bucket, minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
		if o.Err != nil {
			return nil, o.Err
		}
		if strings.Contains(o.Key, "/owner/") == marks {
			keys = append(keys, o.Key)
		}
	}
	return keys, ctx.Err()
}
