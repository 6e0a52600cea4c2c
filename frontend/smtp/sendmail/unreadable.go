package sendmail

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// setAside informs the operator of a message for which this node has no key, and moves its file to
// unreadableDir. The host's former data directory may still have the key. While unreadableDir is
// full, setAside returns an error and leaves the file where it is.
func (p *Pickup) setAside(ctx context.Context, f keptFile) error {
	dir := filepath.Join(p.Spool, unreadableDir)
	if err := makeDirectory(dir, 0o700); err != nil {
		return err
	}
	if err := checkUnreadableLimits(dir, f.Size()); err != nil {
		return err
	}
	// A user chooses the name and the times of a file. The new name cannot be that of another
	// user's file, and it records when the file was set aside.
	path := filepath.Join(dir, fmt.Sprintf("%d-%s", time.Now().Unix(), rand.Text()))
	if err := p.queueKept(ctx, f, p.describeUnreadable(f, path)); err != nil {
		return err
	}
	if err := os.Rename(f.path, path); err != nil {
		return err
	}
	p.Log.Error("could not decrypt a message in the spool of local mail; it is set aside", "uid", f.owner, "file", path)
	return nil
}

// checkUnreadableLimits returns an error unless dir has room for a further file of size bytes.
func checkUnreadableLimits(dir string, size int64) error {
	files, err := listFiles(dir)
	if err != nil {
		return err
	}
	total := size
	for _, f := range files {
		total += f.Size()
	}
	if len(files) >= maxKept || total > maxKeptBytes {
		return fmt.Errorf("a message cannot be decrypted, and %s is full; move its files elsewhere or delete them", dir)
	}
	return nil
}

// expireUnreadable removes the files that were set aside more than store.erase_within ago, because
// deleted mail must leave the disk in time (P6).
func (p *Pickup) expireUnreadable() error {
	files, err := listFiles(filepath.Join(p.Spool, unreadableDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, f := range files {
		prefix, _, _ := strings.Cut(f.Name(), "-")
		seconds, err := strconv.ParseInt(prefix, 10, 64)
		if err != nil {
			continue // the operator has put it there
		}
		if time.Since(time.Unix(seconds, 0)) < p.EraseWithin() {
			continue
		}
		if err := os.Remove(f.path); err != nil {
			return err
		}
		p.Log.Warn("removed a message that could not be decrypted from the spool of local mail", "file", f.path)
	}
	return nil
}

// describeUnreadable returns a mail to the operator in place of a message whose key this node
// lacks. path is where its file goes.
func (p *Pickup) describeUnreadable(f keptFile, path string) *submission {
	text := "Subject: Local mail cannot be read\n\n" +
		"A message with the sender and date of this one waited while this node was down.\n" +
		"It cannot be decrypted, because the node's data directory was replaced,\n" +
		"and the cluster is another one, or was restored from a backup that lacks the key.\n\n" +
		"Its file is now " + path + ".\n" +
		"If you still have the former data directory, stop this node, move the file back to\n" +
		filepath.Join(p.Spool, dropDir) + " and start the former node, which sends it.\n" +
		"This node deletes the file after " + time.Now().Add(p.EraseWithin()).UTC().Format(time.RFC1123) + ".\n"
	return &submission{ID: f.Name(), Options: &Options{To: []string{"root"}}, text: []byte(text)}
}
