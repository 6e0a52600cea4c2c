#!/usr/bin/env bash
# In minio-go 7.4.1, a listing by ListObjectsIter can end early and report no error.
#
# The iterator yields errors as items. If its context ends between two pages, it yields
# none, so a caller with a deadline takes the first pages for the whole bucket. The server
# below has three objects, one on each page.
#
# Output seen:
#   to the end: 3 objects, error <nil>
#   cancelled after the first: 1 objects, error <nil>
#
# It needs Go and fails if the behaviour changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/minio/minio-go/v7"
)

func main() {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		key := r.URL.Query().Get("continuation-token") + "a"
		fmt.Fprintf(w, "<ListBucketResult><IsTruncated>%t</IsTruncated><NextContinuationToken>%s</NextContinuationToken>"+
			"<Contents><Key>%[2]s</Key></Contents></ListBucketResult>", len(key) < 3, key)
	}))
	defer server.Close()
	c, err := minio.New(strings.TrimPrefix(server.URL, "http://"), &minio.Options{Region: "test"})
	if err != nil {
		panic(err)
	}
	for i, name := range []string{"to the end", "cancelled after the first"} {
		ctx, cancel := context.WithCancel(context.Background())
		n, failed := 0, error(nil)
		for o := range c.ListObjectsIter(ctx, "mail", minio.ListObjectsOptions{}) {
			if failed = errors.Join(failed, o.Err); o.Err == nil {
				n++
			}
			if i == 1 {
				cancel()
			}
		}
		cancel()
		fmt.Printf("%s: %d objects, error %v\n", name, n, failed)
	}
}
GO
go mod init finding 2>/dev/null
go get github.com/minio/minio-go/v7@v7.4.1 2>/dev/null
go run . | tee got
diff - got <<'WANT'
to the end: 3 objects, error <nil>
cancelled after the first: 1 objects, error <nil>
WANT
