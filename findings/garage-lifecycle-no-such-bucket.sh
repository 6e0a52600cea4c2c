#!/usr/bin/env bash
# minio-go 7.4.1 says that a bucket of Garage 2.2.0 does not exist, if it is asked for the
# lifecycle rules and the bucket has none.
#
# Amazon S3 answers that query with 404 and the code NoSuchLifecycleConfiguration. Garage
# sends the 404 without a body, and the client then guesses a code from the status. A
# program that accepts only Amazon's code takes a healthy bucket for a missing one.
#
# Output seen:
#   bucket exists: true <nil>
#   lifecycle: 404 NoSuchBucket
#
# It needs Go and micromamba, uses the ports 38900 and 38901 on loopback, and fails if the
# behaviour changes.
set -euo pipefail
dir=$(mktemp -d)
server=
trap '[[ -z $server ]] || kill "$server"; wait; rm -rf "$dir"' EXIT
cd "$dir"
micromamba create -q -y -p "$dir/env" -c conda-forge garage=2.2.0 >/dev/null

key=GK$(printf '1%.0s' {1..24}) secret=$(printf '2%.0s' {1..64})
cat >garage.toml <<TOML
metadata_dir = "$dir/meta"
data_dir = "$dir/data"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:38901"
rpc_public_addr = "127.0.0.1:38901"
rpc_secret = "$secret"
[s3_api]
s3_region = "garage"
api_bind_addr = "127.0.0.1:38900"
TOML
env/bin/garage -c garage.toml server >server.log 2>&1 &
server=$!
garage() { RUST_LOG=error env/bin/garage -c garage.toml "$@"; }
for _ in {1..120}; do garage status >/dev/null 2>&1 && break || sleep 0.5; done
id=$(garage node id -q)
{
	garage layout assign -z one -c 1G "${id%@*}"
	garage layout apply --version 1
	garage key import --yes "$key" "$secret"
	garage bucket create mail
	garage bucket allow --read --write --owner mail --key "$key"
} >/dev/null

cat >main.go <<GO
package main

import (
	"context"
	"fmt"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

func main() {
	c, err := minio.New("127.0.0.1:38900", &minio.Options{Creds: credentials.NewStaticV4("$key", "$secret", ""), Region: "garage"})
	if err != nil {
		panic(err)
	}
	exists, err := c.BucketExists(context.Background(), "mail")
	fmt.Println("bucket exists:", exists, err)
	_, err = c.GetBucketLifecycle(context.Background(), "mail")
	answer := minio.ToErrorResponse(err)
	fmt.Println("lifecycle:", answer.StatusCode, answer.Code)
}
GO
go mod init finding 2>/dev/null
go get github.com/minio/minio-go/v7@v7.4.1 2>/dev/null
go run main.go | tee got
diff - got <<'WANT'
bucket exists: true <nil>
lifecycle: 404 NoSuchBucket
WANT
