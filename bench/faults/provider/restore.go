package provider

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/bench/lab"
)

// backups is what the backup host has, with the model of each time that it can restore.
type backups struct {
	identity   string // a path, as is credential
	recipient  string
	credential string

	snapshots  []restorePoint
	moments    []restorePoint // between two snapshots
	incomplete []restorePoint // moments with mail that no snapshot has
	pending    []restorePoint // moments after the last snapshot
	// rotated is set if the root key has changed since the last snapshot. underFormerKey is then the
	// number of pending moments before the first change.
	rotated        bool
	underFormerKey int
}

// recordRotation forgets the moments whose root key is in no snapshot, because it both came and
// went between two of them. A restore refuses such a time.
func (b *backups) recordRotation() {
	if !b.rotated {
		b.rotated = true
		b.underFormerKey = len(b.pending)
	}
	b.pending = b.pending[:min(b.underFormerKey, len(b.pending))]
}

// restorePoint is a time that can be restored.
type restorePoint struct {
	flags    []string // of backup restore
	model    *model
	attached bool
}

func (r *run) findRepository() string {
	return filepath.Join(r.Dir, "repository")
}

func (r *run) createIdentity() error {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	r.backups.recipient = identity.Recipient().String()
	r.backups.identity, err = r.writeFile("identity", identity.String())
	return err
}

func (r *run) grantBackup() error {
	name := r.makeName("grant")
	r.backups.credential = filepath.Join(r.Dir, name+".json")
	_, err := r.pipeCommand("", "backup", "grant", "add", name, "--recipient", r.backups.recipient, "--out", r.backups.credential)
	return err
}

// saveMoment records the present as a time to restore, once the next pull has its logs.
func (r *run) saveMoment() {
	// Entries have times in milliseconds. None of the next step may have that of the moment.
	at := r.readClock().Truncate(time.Millisecond)
	<-time.After(2 * time.Millisecond)
	flags := []string{"--at", at.Format(time.RFC3339Nano)}
	r.backups.pending = append(r.backups.pending, restorePoint{flags, r.copyModel(), r.attached})
}

// pullBackup pulls a snapshot with the logs since the last one, if the nodes still have them.
func (r *run) pullBackup(*account) error {
	err := r.startStore()
	if err != nil {
		return err
	}
	var pulled struct {
		Snapshot  string `json:"snapshot"`
		LogsSince string `json:"logs_since"`
	}
	b := &r.backups
	err = r.awaitSuccess("a backup", func() error {
		result, err := r.cluster.Run(r.ctx, "", "backup", "pull", "--credential", b.credential, "--repo", r.findRepository(), "--logs", "--json")
		if err != nil {
			return finalError{err}
		}
		if result.Code == exitPartly {
			b.pending = nil // the snapshot after them lacks offloaded bodies
		}
		err = expectCode(result, 0)
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(result.Stdout), &pulled)
	})
	if err != nil {
		return err
	}
	r.noteStep("snapshot %.8s, logs since %q", pulled.Snapshot, pulled.LogsSince)
	if pulled.LogsSince != "" {
		for _, moment := range b.pending {
			isIncomplete := moment.model.doubtUncopied(b.snapshots[len(b.snapshots)-1].model, r.model, r.forwarded)
			if isIncomplete {
				b.incomplete = append(b.incomplete, moment)
			} else {
				b.moments = append(b.moments, moment)
			}
		}
	}
	b.pending, b.rotated = nil, false
	b.snapshots = append(b.snapshots, restorePoint{[]string{"--snapshot", pulled.Snapshot}, r.copyModel(), r.attached})
	return nil
}

// doubtUncopied records that mail that both arrived and was deleted between two snapshots is in no
// backup. It reports whether there is such mail. Accounts share the body of a message, unless it is
// among the forwarded ones.
func (m *model) doubtUncopied(before, after *model, forwarded []string) bool {
	isCopied := func(a *account, name string) bool {
		sharesBody := func(b *account) bool { return b.customer == a.customer || !slices.Contains(forwarded, name) }
		return before.holdsBody(name, sharesBody) || after.holdsBody(name, sharesBody)
	}
	found := false
	for _, a := range m.accounts {
		a.kept = slices.DeleteFunc(a.kept, func(name string) bool { return !isCopied(a, name) })
	}
	for _, a := range m.listLiving() {
		for i, message := range a.mail {
			if !message.unsure && !isCopied(a, message.name) {
				a.mail[i].unsure = true
				found = true
			}
		}
	}
	return found
}

// pickRestorePoint returns one of the last snapshots, or a moment. An incomplete moment is the
// hardest to restore, so each is preferred until it has been tried. The newest comes first, because
// restoreAfterErasure has prepared it.
func (r *run) pickRestorePoint() restorePoint {
	b := &r.backups
	if r.load != nil {
		// The users of the load expect all their mail, and only the newest snapshot has it.
		return b.snapshots[len(b.snapshots)-1]
	}
	if len(b.incomplete) > 0 && r.rng.IntN(5) > 0 {
		newest := len(b.incomplete) - 1
		point := b.incomplete[newest]
		b.incomplete = b.incomplete[:newest]
		r.noteStep("some mail is in no snapshot")
		return point
	}
	if len(b.moments) == 0 || r.rng.IntN(2) == 0 {
		return pickOne(r, b.snapshots[max(len(b.snapshots)-3, 0):])
	}
	return pickOne(r, b.moments)
}

// restoreAfterErasure makes a moment that is hard to restore, and then calls restoreCluster. That moment
// has a message that is in no snapshot, and a token that is revoked later.
func (r *run) restoreAfterErasure(a *account) error {
	r.noteEvent(a, "gets mail and is to be erased")
	for _, prepare := range []func(*account) error{r.pullBackup, r.deliverMail} {
		err := prepare(a)
		if err != nil {
			return err
		}
	}
	r.saveMoment()
	for _, destroy := range []func(*account) error{r.replaceToken, r.eraseAccount} {
		err := destroy(a)
		if err != nil {
			return err
		}
	}
	return r.restoreCluster(nil)
}

// restoreCluster loses all nodes, and builds a new cluster from the backup.
func (r *run) restoreCluster(*account) error {
	err := r.pullBackup(nil)
	if err != nil {
		return err
	}
	point := r.pickRestorePoint()
	err = r.admitLateCustomer()
	if err != nil {
		return err
	}
	replacements := r.listReplacements(point.model)
	revived := listRevived(point.model, r.model)
	output, err := r.restoreFirstNode(point)
	if err != nil {
		return err
	}
	r.model = point.model.copyModel()
	r.paused = true
	// Each step and each close is announced again, and gets its whole time from then.
	for _, a := range r.listLiving() {
		a.stepSince = r.readClock()
		a.closedAt = r.readClock()
		a.forgotImports = true
	}
	err = r.joinNodes()
	if err != nil {
		return err
	}
	err = r.verifyWebhookClosed()
	if err != nil {
		return err
	}
	err = r.importLostEvents(replacements)
	if err != nil {
		return err
	}
	opened, err := r.tryCommand("", "cluster", "open")
	if err != nil {
		return err
	}
	err = errors.Join(expectCode(opened, 0), verifyWarnings(output+opened.Stdout+opened.Stderr, revived))
	if err != nil {
		return err
	}
	for _, a := range replacements {
		err = r.openReplacement(a)
		if err != nil {
			return blameAccount(a, err)
		}
	}
	err = r.observeAccounts()
	if err != nil {
		return err
	}
	err = r.verifyDomains()
	if err != nil {
		return err
	}
	err = r.verifyAllMail()
	if err != nil {
		return err
	}
	err = r.verifyGroup()
	if err != nil {
		return err
	}
	return r.pullBackup(nil)
}

// restoreFirstNode replaces the nodes with a restored one, and returns what the command printed.
func (r *run) restoreFirstNode(point restorePoint) (string, error) {
	err := r.killRunning()
	if err != nil {
		return "", err
	}
	err = r.publishZones(point.model)
	if err != nil {
		return "", err
	}
	r.node, err = r.makeNode()
	if err != nil {
		return "", err
	}
	r.cluster.Nodes = []*lab.Node{r.node}
	args := append([]string{"backup", "restore", "--repo", r.findRepository(), "--identity", r.backups.identity}, point.flags...)
	r.attached = point.attached && r.rng.IntN(2) == 0
	if r.attached {
		args = append(args, "--bucket", r.store.Address(""), "--s3-keys", r.store.KeyFile)
	}
	r.noteStep("%s on %s, with a bucket: %t", point.flags, r.node.Name, r.attached)
	result, err := r.tryCommand("", args...)
	if err != nil {
		return "", err
	}
	err = expectCode(result, 0)
	if err != nil {
		return "", err
	}
	err = r.cluster.StartNode(r.ctx, r.node)
	if err != nil {
		return "", fmt.Errorf("start of the restored node: %w", err)
	}
	return result.Stdout + result.Stderr, r.setClocks()
}
