package demo

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"filippo.io/age"
)

// attachBucket offloads every body within seconds. A short erase_within shortens the waits of
// an hour, and a cluster needs a backup grant before it may offload.
func (d *Cluster) attachBucket() error {
	at := "--config=" + d.Info.Nodes[0].Config
	credential := filepath.Join(d.Dir, "backup.json")
	if _, err := os.Stat(credential); errors.Is(err, os.ErrNotExist) {
		identity, err := age.GenerateX25519Identity()
		if err != nil {
			return err
		}
		err = os.WriteFile(filepath.Join(d.Dir, "backup.age"), []byte(identity.String()+"\n"), 0o600)
		if err != nil {
			return err
		}
		err = d.runCommand(nil, "backup", "grant", "add", "demo", "--recipient",
			identity.Recipient().String(), "--out", credential, at)
		if err != nil {
			return err
		}
	}
	if err := d.runCommand(nil, "config", "set", "store.erase_within", "1m", at); err != nil {
		return err
	}
	return d.runCommand(nil, "bucket", "attach", d.Bucket, "--s3-keys", d.S3Keys, "--after", "0s", "--min-size", "1", at)
}

func (d *Cluster) explainBucket(w io.Writer, at *Node) {
	fmt.Fprintf(w, "\nEach message moves to the bucket within about 15 seconds; a real cluster waits 30 days. "+
		"Watch it:\n  %s bucket status --config %s\n", d.formatProgram(), at.Config)
	fmt.Fprintf(w, "Read it again, also with the store stopped. "+
		"To empty the bucket, run this half a minute before you end the demo:\n  %s bucket detach --config %s\n",
		d.formatProgram(), at.Config)
}
