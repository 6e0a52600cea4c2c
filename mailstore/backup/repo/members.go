package repo

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"altmail.se/altmail/crypto/pki"
)

// maxMemberLookups bounds the snapshots that FindMembers reads.
const maxMemberLookups = 8

// Members says where the cluster ports of a cluster are.
type Members struct {
	// Nodes has the address of each member.
	Nodes []string `json:"nodes,omitempty"`
	// MailHost has the name of the mail host with each port in use. That name outlasts the nodes.
	MailHost []string `json:"mail_host,omitempty"`
}

// FindMembers returns the members in the newest snapshot that was made under a CA and names any. It
// returns none if there is no such snapshot. It skips damaged snapshots, which Verify reports.
func FindMembers(ctx context.Context, st Storage, ca [32]byte) (Members, error) {
	files, err := st.List(ctx, snapshotFolder)
	if err != nil {
		return Members{}, err
	}
	files = slices.DeleteFunc(files, func(f File) bool { return f.Size > maxSnapshot })
	slices.SortFunc(files, func(a, b File) int { return cmp.Compare(b.Name, a.Name) })
	r := &Repo{st: st}
	var newest *Snapshot
	for _, f := range files[:min(len(files), maxMemberLookups)] {
		// The names give no order within one second.
		if newest != nil && f.Name < newest.Time().Format(snapshotLayout) {
			break
		}
		s, err := r.readSnapshot(ctx, snapshotFolder+"/"+f.Name)
		if errors.Is(err, ErrDamaged) || errors.Is(err, ErrMissing) {
			continue
		}
		if err != nil {
			return Members{}, err
		}
		if pki.Fingerprint(s.CACert) != ca || len(s.Core.Members.Nodes) == 0 {
			continue
		}
		if newest == nil || compareSnapshots(s, newest) > 0 {
			newest = s
		}
	}
	if newest == nil {
		return Members{}, nil
	}
	return newest.Core.Members, nil
}
