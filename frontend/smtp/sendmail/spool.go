package sendmail

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"filippo.io/age"
)

// The spool is a directory of the node's user. It has the file keyFile with a public key of the
// node, and the directory dropDir, in which every user may create files, as in /var/tmp. A message
// is a file that is encrypted to that key, so a powered-off disk reveals no content (P5). The
// file's owner is its sender, so nobody can send as somebody else (P11).
const (
	defaultSpool = "/var/spool/altmail-sendmail"
	keyFile      = "key"
	dropDir      = "drop"
	// unreadableDir keeps the messages for which the node has no key, for store.erase_within.
	// It takes as many messages and bytes in all as dropDir takes of one user.
	unreadableDir = "unreadable"

	// keptMode marks a complete message. It is unusual, so that a user cannot pass off some other
	// file of another owner as that owner's mail.
	keptMode fs.FileMode = 0o605

	// The spool takes this many messages and bytes of one user.
	maxKept      = 1000
	maxKeptBytes = 128 << 20
)

// FindSpool returns the spool that belongs to a socket. That of the default socket is not beside
// it, because /run does not survive a reboot.
func FindSpool(socket string) string {
	if socket == DefaultSocket {
		return defaultSpool
	}
	return socket + ".spool"
}

// keptHeader is the first line of a message in the spool, as JSON. The text follows it.
type keptHeader struct {
	submission
	// Owner must be the owner of the file, so that nobody can send a copy of another user's file.
	Owner uint32
}

// keptFile is a file in the spool.
type keptFile struct {
	fs.FileInfo
	path  string
	owner uint32
}

func findOwner(info fs.FileInfo) uint32 { return info.Sys().(*syscall.Stat_t).Uid }

// listKept returns the files that wait in the spool, the oldest first.
func listKept(spool string) ([]keptFile, error) { return listFiles(filepath.Join(spool, dropDir)) }

// listFiles returns the regular files of a directory, the oldest first.
func listFiles(dir string) ([]keptFile, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var files []keptFile
	for _, entry := range entries {
		info, err := entry.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if info.Mode().IsRegular() {
			files = append(files, keptFile{info, filepath.Join(dir, entry.Name()), findOwner(info)})
		}
	}
	slices.SortFunc(files, func(a, b keptFile) int { return a.ModTime().Compare(b.ModTime()) })
	return files, nil
}

// checkSpoolLimits keeps a program that fails every minute from filling the disk.
func checkSpoolLimits(spool string, owner uint32, size int) error {
	files, err := listKept(spool)
	if err != nil {
		return err
	}
	count := 1
	total := int64(size)
	for _, f := range files {
		if f.owner == owner {
			count++
			total += f.Size()
		}
	}
	if count > maxKept || total > maxKeptBytes {
		return fmt.Errorf("%s takes at most %d messages and %d MiB of one user", spool, maxKept, maxKeptBytes>>20)
	}
	return nil
}

// keepMessage writes a message of the calling user to the spool, and syncs it.
func keepMessage(spool string, m *submission) error {
	key, err := os.ReadFile(filepath.Join(spool, keyFile))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the node has not created %s yet", spool)
	}
	if err != nil {
		return err
	}
	owner := uint32(os.Geteuid())
	err = checkSpoolLimits(spool, owner, len(m.text))
	if err != nil {
		return err
	}
	sealed, err := sealMessage(strings.TrimSpace(string(key)), keptHeader{*m, owner})
	if err != nil {
		return err
	}
	dir := filepath.Join(spool, dropDir)
	f, err := os.OpenFile(filepath.Join(dir, m.ID), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = errors.Join(fillFile(f, sealed, keptMode), f.Close())
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

func sealMessage(key string, h keptHeader) ([]byte, error) {
	recipient, err := age.ParseX25519Recipient(key)
	if err != nil {
		return nil, fmt.Errorf("read the spool's key: %w", err)
	}
	var sealed bytes.Buffer
	w, err := age.Encrypt(&sealed, recipient)
	if err != nil {
		return nil, err
	}
	err = json.NewEncoder(w).Encode(h)
	if err != nil {
		return nil, err
	}
	_, err = w.Write(h.text)
	if err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return sealed.Bytes(), nil
}

// fillFile writes and syncs a file. It sets the mode only once all data is written.
func fillFile(f *os.File, data []byte, mode fs.FileMode) error {
	_, err := f.Write(data)
	if err != nil {
		return err
	}
	err = f.Chmod(mode)
	if err != nil {
		return err
	}
	return f.Sync()
}
