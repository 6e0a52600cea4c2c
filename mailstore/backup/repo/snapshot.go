package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/crypto/pki"
)

// Core is the description of a snapshot that a node signs.
type Core struct {
	Version int    `json:"version"`
	Cluster string `json:"cluster"` // cluster id with its incarnation
	Node    string `json:"node"`
	Name    string `json:"name,omitempty"` // of the node
	Time    int64  `json:"time"`           // ms, when its groups were pinned
	// Head is the sealed object with the keys that open everything else.
	Head   ID      `json:"head"`
	Groups []Group `json:"groups"` // ascending; group 0 is the directory
	// Audit is the head of the audit log, kept here where the cluster can not
	// change it.
	Audit string `json:"audit,omitempty"`
}

// Group is one group's state at one index.
type Group struct {
	Group  uint32 `json:"group"`
	Index  uint64 `json:"index"`
	Term   uint64 `json:"term"`
	Digest []byte `json:"digest"`
	// Chunks is the number of sealed objects that hold the rows, and ChunksSum the
	// SHA-256 of their ids in order. Bodies, BodyBytes and BodiesSum likewise describe
	// the list of bodies that the messages need.
	Chunks    int    `json:"chunks"`
	ChunksSum ID     `json:"chunks_sum"`
	Bodies    int64  `json:"bodies"`
	BodyBytes int64  `json:"body_bytes"`
	BodiesSum ID     `json:"bodies_sum"`
	Level     uint32 `json:"level"`
}

// Snapshot is a finished backup.
type Snapshot struct {
	// CoreBytes is Core as it was signed.
	CoreBytes []byte  `json:"core"`
	Signature []byte  `json:"signature"`
	NodeCert  []byte  `json:"node_cert"`
	CACert    []byte  `json:"ca_cert"`
	Parts     []Parts `json:"parts"` // of each group of Core
	// Moved is how many bytes the pull brought over the wire, New how many of
	// them were bodies.
	Moved int64 `json:"moved"`
	New   int64 `json:"new"`
	// Since is the snapshot that the logs in Parts follow, or nil if there are none.
	Since *ID `json:"since,omitempty"`
	// Members is where the next pull looks for the cluster. It is sealed to the credential of this pull.
	Members []byte `json:"members,omitempty"`

	Core Core `json:"-"`
	// ID is the SHA-256 of the file; Name is the file's.
	ID   ID     `json:"-"`
	Name string `json:"-"`
	// Unavailable holds listed bodies that Commit does not require. It is not stored: to all
	// readers they are missing, until a later pull adds them.
	Unavailable map[ID]bool `json:"-"`
}

// Parts names the objects of one group.
type Parts struct {
	Chunks []byte `json:"chunks"` // ids of sealed objects, one after another
	Lists  []byte `json:"lists"`  // ids of lists, one after another
	// Gone are listed bodies that were expunged before they had been copied:
	// the messages they belong to are not restored.
	Gone []byte `json:"gone,omitempty"`
	// Log are ids of sealed objects with what happened since another snapshot.
	Log []byte `json:"log,omitempty"`
}

// IDs splits a row of ids.
func IDs(b []byte) []ID {
	out := make([]ID, len(b)/32)
	for i := range out {
		copy(out[i][:], b[32*i:])
	}
	return out
}

// Time is when the groups were pinned.
func (s *Snapshot) Time() time.Time { return time.UnixMilli(s.Core.Time).UTC() }

// Short returns the abbreviated id shown to operators.
func (s *Snapshot) Short() string { return s.ID.String()[:12] }

const (
	snapshotMagic  = "ALTMSNP1"
	snapshotLayout = "20060102t150405z"
	maxSnapshot    = 1 << 30
)

func encodeSnapshot(s *Snapshot) ([]byte, error) {
	j, err := json.Marshal(s)
	if err != nil {
		return nil, fmt.Errorf("encode snapshot: %w", err)
	}
	b := append([]byte(snapshotMagic), j...)
	sum := sha256.Sum256(b)
	return append(b, sum[:]...), nil
}

func decodeSnapshot(b []byte) (*Snapshot, error) {
	bad := func(what string) (*Snapshot, error) {
		return nil, fmt.Errorf("%w: invalid snapshot: %s", ErrDamaged, what)
	}
	if len(b) < len(snapshotMagic)+32 || !bytes.HasPrefix(b, []byte(snapshotMagic)) {
		return bad("begin")
	}
	body := b[:len(b)-32]
	if sum := sha256.Sum256(body); !bytes.Equal(sum[:], b[len(body):]) {
		return bad("checksum")
	}
	s := &Snapshot{ID: sha256.Sum256(b)}
	if err := json.Unmarshal(body[len(snapshotMagic):], s); err != nil {
		return bad(err.Error())
	}
	if err := json.Unmarshal(s.CoreBytes, &s.Core); err != nil {
		return bad(err.Error())
	}
	if err := checkVersion("the snapshot", s.Core.Version); err != nil {
		return nil, err
	}
	if len(s.Parts) != len(s.Core.Groups) {
		return bad("parts")
	}
	for i, p := range s.Parts {
		g := &s.Core.Groups[i]
		switch {
		case len(p.Chunks) != 32*g.Chunks || sha256.Sum256(p.Chunks) != g.ChunksSum:
			return bad("chunks")
		case len(p.Lists)%32 != 0 || len(p.Gone)%32 != 0 || len(p.Log)%32 != 0:
			return bad("lists")
		case len(p.Log) > 0 && s.Since == nil:
			return bad("lists")
		}
	}
	return s, nil
}

// signContext keeps a signature from being taken for one of another kind.
const signContext = "altmail backup snapshot 1\x00"

// Sign signs the bytes of a Core with a node's key.
func Sign(key ed25519.PrivateKey, core []byte) []byte {
	return ed25519.Sign(key, append([]byte(signContext), core...))
}

// ErrSignature means that a snapshot is not what a node of the cluster signed.
var ErrSignature = errors.New("the snapshot has a bad signature")

// Check verifies that the snapshot was signed by a node certified by the snapshot's
// CA. A caller that knows the CA should compare the fingerprint.
func (s *Snapshot) Check() (fingerprint [32]byte, err error) {
	ca, err := pki.ParseCACert(s.CACert)
	if err != nil {
		return fingerprint, fmt.Errorf("%w: %w", ErrSignature, err)
	}
	fingerprint = pki.Fingerprint(ca.Raw)
	p, err := pki.VerifyPeer([][]byte{s.NodeCert}, []*x509.Certificate{ca}, s.Core.Cluster, s.Time())
	if err != nil {
		return fingerprint, fmt.Errorf("%w: %w", ErrSignature, err)
	}
	key, ok := p.Cert.PublicKey.(ed25519.PublicKey)
	if !ok || p.NodeID != s.Core.Node ||
		!ed25519.Verify(key, append([]byte(signContext), s.CoreBytes...), s.Signature) {
		return fingerprint, ErrSignature
	}
	return fingerprint, nil
}

// compareSnapshots orders two snapshots by age. It relies on the cluster's counters, because a
// node's clock may have been wrong.
func compareSnapshots(a, b *Snapshot) int {
	if pki.Later(b.Core.Cluster, a.Core.Cluster) {
		return -1
	}
	if pki.Later(a.Core.Cluster, b.Core.Cluster) {
		return 1
	}
	return cmp.Or(
		cmp.Compare(a.appliedEntries(), b.appliedEntries()),
		cmp.Compare(a.Core.Time, b.Core.Time),
		compareIDs(a.ID, b.ID),
	)
}

// Incarnation returns the latest incarnation of a cluster that has a snapshot. A
// restore uses a later one. Otherwise a second restore would reuse the id of the
// first, whose snapshots would then seem newer.
func Incarnation(cluster string, all []*Snapshot) string {
	for _, s := range all {
		if pki.Later(s.Core.Cluster, cluster) {
			cluster = s.Core.Cluster
		}
	}
	return cluster
}

// appliedEntries returns the total number of entries applied in all groups.
func (s *Snapshot) appliedEntries() (n uint64) {
	for i := range s.Core.Groups {
		n += s.Core.Groups[i].Index
	}
	return n
}

// lastSnapshotUntil returns the snapshot whose time is the last that is not after t, or nil if all are
// later.
func lastSnapshotUntil(all []*Snapshot, t time.Time) (s *Snapshot) {
	for _, one := range all {
		if one.Time().After(t) {
			continue
		}
		if s == nil || !one.Time().Before(s.Time()) {
			s = one
		}
	}
	return s
}

// Snapshots reads all snapshots, oldest first. bad holds the errors of unreadable
// ones, by file. It leaves out Parts.Chunks, which can take many megabytes in each of hundreds of
// snapshots. Find and At return whole snapshots.
func (r *Repo) Snapshots(ctx context.Context) (out []*Snapshot, bad map[string]error, err error) {
	return r.scanSnapshots(ctx, func(*Snapshot) {})
}

// scanSnapshots is Snapshots, and calls visit for each readable one while it still has its chunks.
func (r *Repo) scanSnapshots(ctx context.Context, visit func(*Snapshot)) (out []*Snapshot, bad map[string]error, err error) {
	files, err := r.st.List(ctx, snapshotFolder)
	if err != nil {
		return nil, nil, err
	}
	bad = map[string]error{}
	read := func(f File) (*Snapshot, error) {
		if f.Size > maxSnapshot {
			return nil, fmt.Errorf("%w: too large", ErrDamaged)
		}
		return r.readSnapshot(ctx, snapshotFolder+"/"+f.Name)
	}
	err = readConcurrently(ctx, files, read, func(f File, s *Snapshot, err error) error {
		switch {
		case errors.Is(err, ErrMissing):
			// It was removed meanwhile.
		case err != nil:
			bad[snapshotFolder+"/"+f.Name] = err
		default:
			visit(s)
			for i := range s.Parts {
				s.Parts[i].Chunks = nil
			}
			out = append(out, s)
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	slices.SortFunc(out, compareSnapshots)
	return out, bad, nil
}

// readSnapshot reads a snapshot and checks the name of its file.
func (r *Repo) readSnapshot(ctx context.Context, name string) (*Snapshot, error) {
	b, err := r.st.Read(ctx, name, 0, -1)
	if err != nil {
		return nil, err
	}
	s, err := decodeSnapshot(b)
	if err != nil {
		return nil, err
	}
	if name != snapshotName(s) {
		return nil, fmt.Errorf("%w: the content does not match the file name", ErrDamaged)
	}
	s.Name = name
	return s, nil
}

func snapshotName(s *Snapshot) string {
	return snapshotFolder + "/" + s.Time().Format(snapshotLayout) + "-" + hex.EncodeToString(s.ID[:6])
}

// nextSnapshot returns the snapshot whose logs go on from s, or nil if there is none.
func nextSnapshot(all []*Snapshot, s *Snapshot) *Snapshot {
	for _, next := range all {
		if next.Since != nil && *next.Since == s.ID {
			return next
		}
	}
	return nil
}

// At returns the newest snapshot that is not later than a time, and the one whose logs
// lead from it to that time.
func (r *Repo) At(ctx context.Context, t time.Time) (s, next *Snapshot, err error) {
	all, _, err := r.Snapshots(ctx)
	if err != nil {
		return nil, nil, err
	}
	s = lastSnapshotUntil(all, t)
	if s == nil {
		return nil, nil, fmt.Errorf("%w: no snapshot is that old", ErrMissing)
	}
	next = nextSnapshot(all, s)
	switch {
	case next != nil && !next.Time().Before(t):
		s, err = r.readSnapshot(ctx, s.Name)
		if err != nil {
			return nil, nil, err
		}
		next, err = r.readSnapshot(ctx, next.Name)
		return s, next, err
	case s == all[len(all)-1]:
		return nil, nil, fmt.Errorf("%w: the newest snapshot is from %s", ErrMissing, s.Time().Format(time.RFC3339))
	}
	return nil, nil, fmt.Errorf("%w: the time after %s has no logs, because it was pulled without --logs or too late, or a group was added; use --snapshot instead",
		ErrMissing, s.Time().Format(time.RFC3339))
}

// ParseTime reads a time as operators write it, in the zone of this machine where none
// is named. A day stands for its end.
func ParseTime(what string) (time.Time, bool) {
	layouts := []string{
		time.RFC3339, "2006-01-02T15:04:05", "2006-01-02 15:04:05",
		"2006-01-02T15:04", "2006-01-02 15:04", time.DateOnly,
	}
	for _, layout := range layouts {
		t, err := time.ParseInLocation(layout, what, time.Local)
		if err != nil {
			continue
		}
		if layout == time.DateOnly {
			t = t.AddDate(0, 0, 1).Add(-time.Millisecond)
		}
		return t, true
	}
	return time.Time{}, false
}

// Find returns the snapshot that an operator names: "latest", the beginning of
// its id, or a time, which stands for the newest one that is not later.
func (r *Repo) Find(ctx context.Context, what string) (*Snapshot, error) {
	all, _, err := r.Snapshots(ctx)
	if err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%w: the repository has no readable snapshot", ErrMissing)
	}
	if what == "" || what == "latest" {
		return r.readSnapshot(ctx, all[len(all)-1].Name)
	}
	if t, ok := ParseTime(what); ok {
		if s := lastSnapshotUntil(all, t); s != nil {
			return r.readSnapshot(ctx, s.Name)
		}
		return nil, fmt.Errorf("%w: no snapshot is that old", ErrMissing)
	}
	var found *Snapshot
	for _, s := range all {
		if len(what) >= 4 && strings.HasPrefix(s.ID.String(), strings.ToLower(what)) {
			if found != nil {
				return nil, fmt.Errorf("%w: more than one snapshot begins with %q", ErrMissing, what)
			}
			found = s
		}
	}
	if found == nil {
		return nil, fmt.Errorf("%w: no snapshot %q; see altmail backup list", ErrMissing, what)
	}
	return r.readSnapshot(ctx, found.Name)
}
