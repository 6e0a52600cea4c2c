#!/bin/sh
# Regenerates adminpb from admin.proto, with the protoc-gen-go that go.mod pins and with adminpb/stubgen.
set -eu
cd "$(dirname "$0")"
bin=$(mktemp -d)
trap 'rm -rf "$bin"' EXIT
go build -o "$bin/" google.golang.org/protobuf/cmd/protoc-gen-go ./adminpb/stubgen
protoc --plugin="$bin/protoc-gen-go" --plugin=protoc-gen-stubs="$bin/stubgen" \
	--go_out=adminpb --go_opt=paths=source_relative \
	--stubs_out=adminpb admin.proto
