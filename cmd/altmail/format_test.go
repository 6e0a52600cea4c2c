package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestAnotherFormatIsRefused checks that commands refuse a data directory and a backup repository
// of another format, and write nothing to them.
func TestAnotherFormatIsRefused(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cfg := config.Default()
	cfg.Name, cfg.Hostname, cfg.Cluster.Advertise = "n1", "n1.example.org", "127.0.0.1:7190"
	cfg.DataDir, cfg.Key.File = filepath.Join(dir, "data"), filepath.Join(dir, "unlock.key")
	keyring := append([]byte("altmail-keyring\n\x04"), make([]byte, 100)...)
	keyring = binary.BigEndian.AppendUint32(keyring, crc32.Checksum(keyring, crc32.MakeTable(crc32.Castagnoli)))
	for name, content := range map[string][]byte{
		"n1.toml":            cfg.Encode(),
		"node1/altmail.toml": cfg.Encode(),
		"data/keyring":       keyring,
		"backup/repo":        []byte(`{"version":4,"id":"00","cluster":"00"}`),
	} {
		path := filepath.Join(dir, name)
		testkit.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		testkit.NoError(t, os.WriteFile(path, content, 0o600))
	}
	before := describeFiles(t, dir)

	for line, wantCode := range map[string]int{
		"serve --config DIR/n1.toml":                           exit.Config,
		"cluster init --config DIR/n1.toml":                    exit.Config,
		"cluster recover --config DIR/n1.toml":                 exit.Config,
		"check --config DIR/n1.toml":                           exit.Config,
		"key status --config DIR/n1.toml":                      exit.Config,
		"demo --dir DIR":                                       exit.Config,
		"backup list --repo DIR/backup":                        exit.Data,
		"backup verify --repo DIR/backup":                      exit.Data,
		"backup verify --repo DIR/backup --read-data --repair": exit.Data,
	} {
		args := strings.Fields(line)
		for i := range args {
			args[i] = strings.Replace(args[i], "DIR", dir, 1)
		}
		var stderr bytes.Buffer
		code := run(t.Context(), args, strings.NewReader(""), io.Discard, &stderr)
		if code != wantCode || !strings.Contains(stderr.String(), "another format") {
			t.Errorf("%s: exit code %d, want %d: %s", line, code, wantCode, &stderr)
		}
		if after := describeFiles(t, dir); !maps.Equal(after, before) {
			t.Fatalf("%s changed the files from\n%v\nto\n%v", line, before, after)
		}
	}
}

// describeFiles returns the modification time and the checksum of everything in dir, by path.
func describeFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		var content []byte
		if info.Mode().IsRegular() {
			content, err = os.ReadFile(path)
		}
		files[path] = fmt.Sprintf("%v %x", info.ModTime(), sha256.Sum256(content))
		return err
	})
	testkit.NoError(t, err)
	return files
}
