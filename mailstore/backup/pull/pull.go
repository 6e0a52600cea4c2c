package pull

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"

	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
)

// Progress reports how far a pull is.
type Progress struct {
	Stage       string // "metadata" or "bodies"
	Done, All   int64  // bytes; All is 0 while it is not known, and grows with each group
	Objects, Of int64  // bodies
}

// Options configure Pull.
type Options struct {
	Storage repo.Storage
	Dial    Dial
	// Nodes are addresses of cluster ports. With Chosen, no others are used. Without it, the pull
	// follows the members, and the node that leads the fewest groups is asked first.
	Nodes  []string
	Chosen bool
	// Logs also fetches the logs since the cluster's newest snapshot, so that any time
	// in between can be restored.
	Logs bool
	// CA is the fingerprint of the CA that the snapshot must be signed under.
	CA [32]byte
	// Secret is the private key of the credential. The members in each snapshot are sealed under it.
	Secret     []byte
	OnProgress func(Progress)
	Log        *slog.Logger
	// Attempts is the number of consecutive failures without progress that end the pull.
	// Default: 2 per node, and at least 4.
	Attempts int
	// Pause is how long it waits after every node failed. Default: 2 s.
	Pause time.Duration
	// Protect, if set, is called when the snapshot is saved, with the repository still locked. If
	// it fails, the cluster does not count the pull as a backup, so that its status warns.
	Protect func() error
}

// Result is the result of a pull.
type Result struct {
	Snapshot *repo.Snapshot
	Moved    int64 // bytes on the network, both ways
	Sealed   int64 // bytes of sealed metadata received
	Lists    int64 // bytes of id lists received
	New      int64 // bytes of bodies received
	Bodies   int   // bodies received
	Gone     int   // listed, and expunged before they could be copied
	// Unavailable counts the offloaded bodies that the bucket did not supply. The snapshot
	// lacks them until a later pull copies them.
	Unavailable int
	// Since is the start time of the fetched logs, or zero if there are none.
	Since time.Time
	// Unprotected is the error of Options.Protect.
	Unprotected error
}

// ErrUnreachable means that no node answers.
var ErrUnreachable = errors.New("no node answers")

// ErrIncomplete means that no node has some bodies that the snapshot needs.
var ErrIncomplete = errors.New("neither a node nor the bucket supplies some message bodies; check altmail cluster status and pull again")

type puller struct {
	o     Options
	nodes []*node
	w     *repo.Writer
	since *repo.Snapshot // the snapshot after which logs are fetched, or nil
	res   Result

	members membersKey

	mu    sync.Mutex
	conns []Conn

	gained bool           // there was progress since the last failure
	lacked map[string]int // by group, the fewest pieces of metadata that were missing
	at     int            // node in use
}

// Pull fetches a snapshot. It returns errors of repo, grant and cluster unchanged. If
// it ends early, the fetched objects are kept.
func Pull(ctx context.Context, o Options) (_ *Result, err error) {
	if o.Pause <= 0 {
		o.Pause = 2 * time.Second
	}
	// The nodes that filled such a repository would refuse the connection, which hides the cause.
	if err := repo.CheckFormat(ctx, o.Storage); err != nil {
		return nil, err
	}
	p := &puller{o: o, lacked: map[string]int{}}
	p.members, err = deriveMembersKey(o.Secret)
	if err != nil {
		return nil, err
	}
	defer func() {
		for _, n := range p.nodes {
			n.close()
		}
	}()
	name, err := p.rankNodes(ctx)
	if err != nil {
		return nil, err
	}
	if o.Attempts <= 0 {
		p.o.Attempts = max(4, 2*len(p.nodes))
	}
	p.w, err = repo.NewWriter(ctx, o.Storage, name, repo.ByGroup)
	if err != nil {
		return nil, err
	}
	defer func() {
		if !errors.Is(err, repo.ErrNotStored) {
			// Flush even after cancellation.
			err = errors.Join(err, p.w.Flush(context.WithoutCancel(ctx)))
		}
		err = errors.Join(err, p.w.Close())
	}()
	for name, err := range p.w.Bad {
		o.Log.Warn("the repository is damaged; pulling the lost data again", "file", name, "err", err)
	}
	if o.Logs {
		p.since, err = p.newestSnapshot(ctx, name)
		if err != nil {
			return nil, err
		}
	}
	return p.pullSnapshot(ctx)
}

// pullSnapshot fetches the metadata and then the bodies, and commits the snapshot.
func (p *puller) pullSnapshot(ctx context.Context) (*Result, error) {
	s := &session{}
	err := p.retryOnNodes(ctx, func(n *node) error {
		*s = session{p: p, unavailable: map[repo.ID]bool{}}
		return s.fetchMetadata(ctx, n)
	})
	if err != nil {
		return nil, err
	}
	if err := s.fetchBodies(ctx); err != nil {
		return nil, err
	}

	p.res.Moved = p.bytesTransferred()
	p.res.Unavailable = len(s.unavailable)
	snap := s.buildSnapshot()
	snap.Members, err = p.members.sealMembers(s.fin.Members)
	if err != nil {
		return nil, err
	}
	if pki.Fingerprint(snap.CACert) != p.o.CA {
		return nil, fmt.Errorf("%w: the snapshot's CA is not the one in the credential", repo.ErrSignature)
	}
	if err := p.w.Commit(ctx, snap); err != nil {
		return nil, err
	}
	p.res.Snapshot = snap

	if p.o.Protect != nil {
		p.res.Unprotected = p.o.Protect()
	}
	if len(s.unavailable) == 0 && p.res.Unprotected == nil {
		confirm := func(n *node) error { return n.callJSON(ctx, "POST", "confirm", nil, new(struct{})) }
		if err := p.retryOnNodes(ctx, confirm); err != nil {
			p.o.Log.Warn("the snapshot is complete, but cluster status does not know it", "err", err)
		}
	}
	return &p.res, nil
}

// newestSnapshot returns the newest snapshot of a cluster in the repository.
func (p *puller) newestSnapshot(ctx context.Context, cluster string) (newest *repo.Snapshot, err error) {
	all, _, err := p.w.Snapshots(ctx)
	if err != nil {
		return nil, err
	}
	for _, s := range all {
		if s.Core.Cluster == cluster {
			newest = s
		}
	}
	return newest, nil
}

func (p *puller) trackConn(c Conn) {
	p.mu.Lock()
	p.conns = append(p.conns, c)
	p.mu.Unlock()
}

func (p *puller) bytesTransferred() (n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		n += c.Moved()
	}
	return n
}

// retryOnNodes calls f with each node in turn until a call succeeds, the attempts run out,
// or an error occurs that another node cannot fix.
func (p *puller) retryOnNodes(ctx context.Context, f func(*node) error) error {
	for tries := 1; ; tries++ {
		n := p.nodes[p.at%len(p.nodes)]
		err := f(n)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if p.gained {
			p.gained, tries = false, 1
		}
		if !p.mayHelp(err) || tries >= p.o.Attempts {
			return err
		}
		p.o.Log.Warn("trying on", "err", err)
		n.close()
		p.at++
		if tries%len(p.nodes) == 0 {
			t := time.NewTimer(p.o.Pause)
			select {
			case <-t.C:
			case <-ctx.Done():
				t.Stop()
				return ctx.Err()
			}
		}
	}
}

// local marks repository errors, which trying another node cannot fix.
type local struct{ error }

func (l local) Unwrap() error { return l.error }

// mayHelp reports whether another attempt may succeed after err.
func (p *puller) mayHelp(err error) bool {
	var l local
	return !errors.As(err, &l) && !errors.Is(err, grant.ErrRefused)
}

// storeObject stores a received object.
func (p *puller) storeObject(ctx context.Context, k repo.Kind, id repo.ID, b []byte) error {
	had := p.w.Has(k, id)
	err := p.w.Put(ctx, k, id, b)
	if errors.Is(err, repo.ErrDamaged) {
		return err // it arrived damaged; retry from another node
	}
	if err != nil {
		return local{err}
	}
	// Objects that arrive on every attempt do not count as progress. Neither does
	// metadata, because each attempt changes the audit log in it.
	if !had && k == repo.KindBody {
		p.gained = true
	}
	return nil
}

// recordMissingChunks records how many chunks of a group's metadata are missing. A new minimum
// counts as progress.
func (p *puller) recordMissingChunks(group string, n int) {
	if least, ok := p.lacked[group]; !ok || n < least {
		p.lacked[group] = n
		p.gained = true
	}
}

// session is one view of the cluster.
type session struct {
	p      *puller
	fin    wire.Finished
	parts  []repo.Parts
	groups []uint32
	newMD  int64
	since  *repo.Snapshot // the snapshot that the logs in parts follow
	// unavailable holds the missing bodies that a node could not get from the bucket.
	unavailable map[repo.ID]bool
}

func sessionQuery(session string, group uint32) url.Values {
	return url.Values{"session": {session}, "group": {strconv.FormatUint(uint64(group), 10)}}
}

// fetchMetadata fetches every group's rows and lists, and the node's signature.
func (s *session) fetchMetadata(ctx context.Context, n *node) error {
	var open wire.Opened
	if err := n.callJSON(ctx, "POST", "open", nil, &open); err != nil {
		return err
	}
	for _, g := range open.Groups {
		var part repo.Parts
		if err := s.fetchRows(ctx, n, sessionQuery(open.Session, g.Group), &part); err != nil {
			return fmt.Errorf("group %d: %w", g.Group, err)
		}
		if err := s.fetchBodyList(ctx, n, sessionQuery(open.Session, g.Group), &part); err != nil {
			return fmt.Errorf("group %d: %w", g.Group, err)
		}
		s.parts = append(s.parts, part)
		s.groups = append(s.groups, g.Group)
	}
	if s.p.since != nil {
		if err := s.fetchLogs(ctx, n, open.Session); err != nil {
			return err
		}
	}
	q := url.Values{"session": {open.Session}}
	if err := n.readFrames(ctx, "GET", "head", q, nil, func(k wire.Kind, b []byte) error {
		_, err := s.storeSealed(ctx, k, b)
		return err
	}); err != nil {
		return err
	}
	return n.callJSON(ctx, "POST", "finish", q, &s.fin)
}

// storeSealed stores a sealed object and returns its number.
func (s *session) storeSealed(ctx context.Context, k wire.Kind, b []byte) (uint32, error) {
	if k != wire.KindSealed || len(b) <= 36 {
		return 0, wire.ErrStream
	}
	s.p.res.Sealed += int64(len(b))
	s.newMD += int64(len(b))
	s.p.o.OnProgress(Progress{Stage: "metadata", Done: s.newMD})
	return binary.BigEndian.Uint32(b), s.p.storeObject(ctx, repo.KindSealed, repo.ID(b[4:36]), b[36:])
}

// sealedBatch is how many chunks are asked for at a time.
const sealedBatch = 1024

// fetchRows lists the chunks of a group's rows, and fetches those that the repository lacks.
func (s *session) fetchRows(ctx context.Context, n *node, q url.Values, part *repo.Parts) error {
	missing, err := s.fetchChunkList(ctx, n, q, part)
	if err != nil {
		return err
	}
	s.p.recordMissingChunks(q.Get("group"), len(missing))
	for batch := range slices.Chunk(missing, sealedBatch) {
		if err := s.fetchChunks(ctx, n, q, batch); err != nil {
			return err
		}
	}
	return nil
}

// fetchChunkList adds the ids of a group's chunks to part. It returns the numbers of those that the
// repository lacks, one for each id.
func (s *session) fetchChunkList(ctx context.Context, n *node, q url.Values, part *repo.Parts) ([]uint32, error) {
	var missing []uint32
	asked := map[repo.ID]bool{}
	var count uint32
	err := n.readFrames(ctx, "GET", "chunks", q, nil, func(k wire.Kind, b []byte) error {
		if k != wire.KindChunk || len(b) != 36 {
			return wire.ErrStream
		}
		s.p.res.Lists += int64(len(b))
		id := repo.ID(b[:32])
		part.Chunks = append(part.Chunks, id[:]...)
		if !s.p.w.Has(repo.KindSealed, id) && !asked[id] {
			asked[id] = true
			missing = append(missing, count)
		}
		count++
		return nil
	})
	if err != nil {
		return nil, err
	}
	return missing, nil
}

// fetchChunks fetches and stores the chunks with the given numbers. They must all arrive, in order.
func (s *session) fetchChunks(ctx context.Context, n *node, q url.Values, numbers []uint32) error {
	var req []byte
	for _, num := range numbers {
		req = binary.BigEndian.AppendUint32(req, num)
	}
	got := 0
	err := n.readFrames(ctx, "POST", "sealed", q, req, func(k wire.Kind, b []byte) error {
		num, err := s.storeSealed(ctx, k, b)
		if err != nil {
			return err
		}
		if got >= len(numbers) || num != numbers[got] {
			return wire.ErrStream
		}
		got++
		return nil
	})
	if err != nil {
		return err
	}
	if got != len(numbers) {
		return wire.ErrStream
	}
	return nil
}

// errNoLog means that a group's log does not reach back to the snapshot before.
var errNoLog = errors.New("the log does not reach back to the previous snapshot, so --at cannot restore a time in between; pull more often")

// fetchLogs fetches every group's log since the snapshot before, or none.
func (s *session) fetchLogs(ctx context.Context, n *node, id string) error {
	logs := make([][]byte, len(s.groups))
	for i, g := range s.groups {
		at := slices.IndexFunc(s.p.since.Core.Groups, func(o repo.Group) bool { return o.Group == g })
		if at < 0 {
			s.p.o.Log.Warn("a group was added since the previous snapshot, so --at cannot restore a time in between",
				"group", g)
			return nil
		}
		q := sessionQuery(id, g)
		q.Set("after", strconv.FormatUint(s.p.since.Core.Groups[at].Index, 10))
		next := uint32(0)
		err := n.readFrames(ctx, "GET", "log", q, nil, func(k wire.Kind, b []byte) error {
			if k == wire.KindNotHere {
				return errNoLog
			}
			num, err := s.storeSealed(ctx, k, b)
			if err != nil {
				return err
			}
			if num != next {
				return wire.ErrStream
			}
			next++
			logs[i] = append(logs[i], b[4:36]...)
			return nil
		})
		if errors.Is(err, errNoLog) {
			s.p.o.Log.Warn(errNoLog.Error())
			return nil
		}
		if err != nil {
			return fmt.Errorf("log of group %d: %w", g, err)
		}
	}
	for i := range logs {
		s.parts[i].Log = logs[i]
	}
	s.since = s.p.since
	return nil
}

func (s *session) fetchBodyList(ctx context.Context, n *node, q url.Values, part *repo.Parts) error {
	return n.readFrames(ctx, "GET", "bodies", q, nil, func(k wire.Kind, b []byte) error {
		if k != wire.KindBodies {
			return wire.ErrStream
		}
		s.p.res.Lists += int64(len(b))
		if _, err := repo.DecodeBodies(b); err != nil {
			return err
		}
		id := repo.ID(sha256.Sum256(b))
		part.Lists = append(part.Lists, id[:]...)
		return s.p.storeObject(ctx, repo.KindList, id, b)
	})
}

func (s *session) buildSnapshot() *repo.Snapshot {
	out := &repo.Snapshot{
		CoreBytes:   s.fin.Core,
		Signature:   s.fin.Signature,
		NodeCert:    s.fin.NodeCert,
		CACert:      s.fin.CACert,
		Parts:       s.parts,
		Moved:       s.p.res.Moved,
		New:         s.p.res.New,
		Unavailable: s.unavailable,
	}
	if s.since != nil {
		out.Since, s.p.res.Since = &s.since.ID, s.since.Time()
	}
	return out
}
