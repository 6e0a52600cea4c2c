package source

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"net/http"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

var (
	errNoSession = errors.New("the backup session expired or was replaced by another pull with this grant; pull again")
	errBusy      = errors.New("too many pulls are running; try again later")
)

// session is one puller's view of every group.
type session struct {
	id     string
	grant  grant.BackupGrant
	sealer *wire.Sealer
	begun  time.Time
	pinned time.Time // when the last group was pinned
	groups []*pinned // the directory first
	// roots are the root keys that the pinned directory is sealed under: the ring may
	// have lost some of them by the time they are asked for.
	roots   map[keyring.Epoch][keyring.KeySize]byte
	current keyring.Epoch

	mu       sync.Mutex
	head     [32]byte
	advanced time.Time   // when it began, or last completed a group
	timer    *time.Timer // ends it when it is idle
	now      func() time.Time
	closed   bool
	busy     int // calls that use the views
}

// pinned is one group at one index. The session's mutex guards it.
type pinned struct {
	id    cluster.GroupID
	view  machine.RowView
	level uint32

	chunks    []chunk // until the bodies are listed, which pullers ask for last
	numChunks int
	sum       hash.Hash
	chunked   bool
	bodies    int64
	bodyBytes int64
	bodySum   repo.ID
	listed    bool
}

// chunk is a run of rows: from is the key before its first one.
type chunk struct {
	from []byte
	rows int
	id   [32]byte
}

// openSession begins a session and ends any abandoned one of the same grant.
func (s *Server) openSession(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) (err error) {
	to, err := grant.Recipients(g.Recipients)
	if err != nil {
		return err
	}
	index, ok := s.c.Ring.IndexKey()
	if !ok {
		return errors.New("the keyring has no index key")
	}
	x := &session{grant: *g, begun: s.c.Groups.ClusterTime(), now: s.c.Groups.ClusterTime}
	x.sealer, err = wire.NewSealer(index, g.Recipients, to)
	if err != nil {
		return err
	}
	var raw [16]byte
	rand.Read(raw[:]) // never fails (crypto/rand)
	x.id = hex.EncodeToString(raw[:])
	defer func() {
		if err != nil {
			err = errors.Join(err, x.close())
		}
	}()
	err = s.pinMailGroups(r.Context(), x)
	if err != nil {
		return err
	}
	err = s.pinDirectory(r.Context(), x)
	if err != nil {
		return err
	}
	out := wire.Opened{Session: x.id}
	for _, p := range x.groups {
		at, _ := p.view.Index()
		out.Groups = append(out.Groups, wire.Group{Group: uint32(p.id), Index: at})
	}
	// Use the end time, or the snapshot would hold changes later than its time.
	x.pinned = s.c.Groups.ClusterTime()
	x.advanced = x.begun

	old, err := s.addSession(x)
	if err != nil {
		return err
	}
	x.mu.Lock()
	x.timer = time.AfterFunc(sessionIdle, func() { s.expireSession(x) })
	x.mu.Unlock()
	s.c.Log.Info("backup begins", "grant", g.Name)
	if old != nil {
		if err := old.close(); err != nil {
			return err
		}
	}
	return writeJSON(w, out)
}

// addSession makes x the session of its grant, and returns the one that it replaces, if any.
func (s *Server) addSession(x *session) (old *session, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, cluster.ErrStopped
	}
	old = s.sessions[x.grant.Name]
	if old == nil && len(s.sessions) >= maxSessions {
		return nil, errBusy
	}
	s.sessions[x.grant.Name] = x
	s.stats.Sessions++
	return old, nil
}

// expireSession ends a session that nobody uses.
func (s *Server) expireSession(x *session) {
	x.mu.Lock()
	busy := x.busy > 0 && !x.isOverdue()
	if busy {
		x.timer.Reset(sessionIdle)
	}
	x.mu.Unlock()
	if busy {
		return
	}
	s.removeSession(x)
	if err := x.close(); err != nil {
		s.c.Log.Warn("backup session", "err", err)
	}
}

func (s *Server) removeSession(x *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sessions[x.grant.Name] == x {
		delete(s.sessions, x.grant.Name)
	}
}

// isOverdue reports whether the session has used up its time. The caller holds x.mu.
func (x *session) isOverdue() bool {
	now := x.now()
	return now.Sub(x.advanced) > groupMax || now.Sub(x.begun) > sessionMax
}

// touch keeps a session alive. It returns false if the session has ended.
func (x *session) touch() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.closed || x.isOverdue() {
		return false
	}
	if x.timer != nil {
		x.timer.Reset(sessionIdle)
	}
	return true
}

// use holds the views open while f runs.
func (x *session) use(f func() error) error {
	x.mu.Lock()
	if x.closed {
		x.mu.Unlock()
		return errNoSession
	}
	x.busy++
	x.mu.Unlock()
	err := f()
	x.mu.Lock()
	x.busy--
	last := x.closed && x.busy == 0
	x.mu.Unlock()
	if last {
		err = errors.Join(err, x.release())
	}
	return err
}

// close ends the session; its views go when nobody uses them.
func (x *session) close() error {
	x.mu.Lock()
	if x.closed {
		x.mu.Unlock()
		return nil
	}
	x.closed = true
	if x.timer != nil {
		x.timer.Stop()
	}
	busy := x.busy > 0
	x.mu.Unlock()
	if busy {
		return nil
	}
	return x.release()
}

func (x *session) release() error {
	var errs []error
	for _, p := range x.groups {
		errs = append(errs, p.view.Close())
	}
	return errors.Join(errs...)
}

// serveChunkIDs lists the ids of a group's chunks, in order.
func (s *Server) serveChunkIDs(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) error {
	x, p, err := s.findGroup(r, g)
	if err != nil {
		return err
	}
	_, empty, err := x.sealer.Chunk(0, nil)
	if err != nil {
		return err
	}
	sizes := chooseChunkSizes(len(empty))
	return x.use(func() error {
		var list []chunk
		sum := sha256.New()
		err := walkChunks(p.view, sizes, func(from []byte, rows int, records []byte) error {
			c := chunk{from: from, rows: rows, id: x.sealer.ChunkID(uint32(p.id), records)}
			list = append(list, c)
			sum.Write(c.id[:])
			if len(list)%256 == 0 && !x.touch() {
				return errNoSession
			}
			return wire.Write(w, wire.KindChunk, c.id[:], binary.BigEndian.AppendUint32(nil, uint32(len(records))))
		})
		if err != nil {
			return endStream(w, err)
		}
		x.mu.Lock()
		p.chunks = list
		p.numChunks = len(list)
		p.sum = sum
		p.chunked = true
		x.mu.Unlock()
		return endStream(w, nil)
	})
}

// serveChunks gives the chunks that the request numbers, ascending.
func (s *Server) serveChunks(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) error {
	x, p, err := s.findGroup(r, g)
	if err != nil {
		return err
	}
	want, err := io.ReadAll(io.LimitReader(r.Body, 4<<20))
	if err != nil || len(want)%4 != 0 {
		return badRequest{"chunk numbers"}
	}
	return x.use(func() error {
		x.mu.Lock()
		list := p.chunks
		x.mu.Unlock()
		for ; len(want) > 0; want = want[4:] {
			n := binary.BigEndian.Uint32(want)
			if int64(n) >= int64(len(list)) {
				return endStream(w, badRequest{"no such chunk"})
			}
			if err := s.sealOne(w, x, p, n, &list[n]); err != nil {
				return endStream(w, err)
			}
			if !x.touch() {
				return endStream(w, errNoSession)
			}
		}
		return endStream(w, nil)
	})
}

func (s *Server) sealOne(w http.ResponseWriter, x *session, p *pinned, n uint32, c *chunk) error {
	var records []byte
	rows := 0
	from := c.from
	if len(from) == 0 {
		from = nil
	}
	if err := p.view.Rows(from, func(key, row []byte) (bool, error) {
		records = machine.AppendRecord(records, key, row)
		rows++
		return rows < c.rows, nil
	}); err != nil {
		return err
	}
	id, sealed, err := x.sealer.Chunk(uint32(p.id), records)
	if err != nil {
		return err
	}
	if id != c.id {
		return fmt.Errorf("two reads of group %s gave different data; run altmail check --repair on this node", p.id)
	}
	s.updateStats(func(t *Stats) { t.SealedBytes += uint64(len(sealed)) })
	return wire.Write(w, wire.KindSealed, binary.BigEndian.AppendUint32(nil, n), id[:], sealed)
}

// listPiece is how many bodies one frame of the list names.
const listPiece = 1 << 15

// serveBodyList lists the bodies that a group's messages need.
func (s *Server) serveBodyList(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) error {
	x, p, err := s.findGroup(r, g)
	if err != nil {
		return err
	}
	return x.use(func() error { return endStream(w, x.sendBodyList(w, p)) })
}

// sendBodyList sends the list of a group's bodies in pieces, and notes its sums for the snapshot.
func (x *session) sendBodyList(w http.ResponseWriter, p *pinned) error {
	sum := sha256.New()
	var count, size int64
	var piece []repo.Body
	send := func() error {
		b := repo.EncodeBodies(piece)
		piece = piece[:0]
		sum.Write(b)
		if !x.touch() {
			return errNoSession
		}
		return wire.Write(w, wire.KindBodies, b)
	}
	if p.id != cluster.Directory {
		err := state.BodiesIn(p.view, func(ref cluster.BodyRef) error {
			count++
			size += int64(ref.Size)
			piece = append(piece, repo.Body{ID: repo.ID(ref.ID), Size: ref.Size})
			if len(piece) == listPiece {
				return send()
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	if len(piece) > 0 {
		if err := send(); err != nil {
			return err
		}
	}

	x.mu.Lock()
	defer x.mu.Unlock()
	if !p.listed {
		x.advanced = x.now()
	}
	p.chunks = nil
	p.bodies = count
	p.bodyBytes = size
	p.bodySum = repo.ID(sum.Sum(nil))
	p.listed = true
	return nil
}

// serveKeys gives the sealed keys.
func (s *Server) serveKeys(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) error {
	x, err := s.findSession(r, g)
	if err != nil {
		return err
	}
	index, ok := s.c.Ring.IndexKey()
	if !ok {
		return errors.New("the keyring has no index key")
	}
	h := wire.Head{
		Cluster:    s.c.Cluster,
		Roots:      map[uint32][]byte{},
		Current:    uint32(x.current),
		Index:      index[:],
		Recipients: x.grant.Recipients,
	}
	for e, k := range x.roots {
		h.Roots[uint32(e)] = k[:]
	}
	id, sealed, err := x.sealer.Head(&h)
	if err != nil {
		return err
	}
	x.mu.Lock()
	x.head = id
	x.mu.Unlock()
	return endStream(w, wire.Write(w, wire.KindSealed, make([]byte, 4), id[:], sealed))
}

// finishSession signs the session's snapshot and ends the session.
func (s *Server) finishSession(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) error {
	x, err := s.findSession(r, g)
	if err != nil {
		return err
	}
	core, err := s.buildCore(x)
	if err != nil {
		return err
	}
	b, err := json.Marshal(core)
	if err != nil {
		return err
	}
	key, cert, err := s.signer()
	if err != nil {
		return err
	}
	s.removeSession(x)
	if err := x.close(); err != nil {
		return err
	}
	s.c.Log.Info("backup has its metadata", "grant", g.Name, "took", s.c.Groups.ClusterTime().Sub(x.begun))
	return writeJSON(w, wire.Finished{
		Core:      b,
		Signature: repo.Sign(key, b),
		NodeCert:  cert,
		CACert:    s.c.CACert,
		Members:   s.c.Members(),
	})
}

// buildCore describes the snapshot of a session whose data has all been requested.
func (s *Server) buildCore(x *session) (*repo.Core, error) {
	core := &repo.Core{
		Version: repo.Version,
		Cluster: s.c.Cluster,
		Node:    s.c.Node.String(),
		Name:    s.c.Name,
		Time:    x.pinned.UnixMilli(),
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	core.Head = x.head
	complete := x.head != [32]byte{}
	end, err := directory.AuditHeadIn(x.groups[0].view)
	if err != nil {
		return nil, err
	}
	core.Audit = audit.Head{Seq: end.Seq, Hash: end.Hash}.String()
	for _, p := range x.groups {
		index, term := p.view.Index()
		d := p.view.Digest()
		core.Groups = append(core.Groups, repo.Group{
			Group:     uint32(p.id),
			Index:     index,
			Term:      term,
			Digest:    d[:],
			Level:     p.level,
			Chunks:    p.numChunks,
			ChunksSum: repo.ID(p.sum.Sum(nil)),
			Bodies:    p.bodies,
			BodyBytes: p.bodyBytes,
			BodiesSum: p.bodySum,
		})
		complete = complete && p.chunked && p.listed
	}
	if !complete {
		return nil, badRequest{"finish was called before all data was requested"}
	}
	return core, nil
}

// confirmPull is called when the puller has stored its snapshot with all bodies.
func (s *Server) confirmPull(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) error {
	s.updateStats(func(t *Stats) {
		t.Finished++
		t.Last = s.c.Groups.ClusterTime()
	})
	if s.c.Pulls != nil {
		s.c.Pulls.notePull(r.Context(), g.Name)
	}
	s.c.Log.Info("backup finished", "grant", g.Name)
	return writeJSON(w, struct{}{})
}
