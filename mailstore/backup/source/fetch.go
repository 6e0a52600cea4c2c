package source

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net/http"
	"strconv"
	"sync"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/state"
)

// A batch ends at this many offloaded bodies or bytes of them, which are downloaded concurrently.
const (
	batchDownloads = 16
	batchBytes     = 16 << 20
)

// wantedBody is a body that a puller asks for.
type wantedBody struct {
	state.Body
	live  bool
	group cluster.GroupID // refers to the body if it is live
	// data and err are the result of downloading it, if it is offloaded.
	data []byte
	err  error
}

// serveFetch serves bodies. An unreferenced body is reported as gone even if it is still on
// disk, because expunged mail is never served.
func (s *Server) serveFetch(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) error {
	n, err := strconv.ParseUint(r.URL.Query().Get("group"), 10, 32)
	if err != nil {
		return badRequest{"no group"}
	}
	want, err := io.ReadAll(io.LimitReader(r.Body, 1<<20))
	if err != nil || len(want)%32 != 0 {
		return badRequest{"body ids"}
	}
	group := cluster.GroupID(n)
	synced := map[cluster.GroupID]bool{}
	var batch []*wantedBody
	downloads, bytes := 0, 0
	for ; len(want) > 0; want = want[32:] {
		b, err := s.findBody(r.Context(), group, cluster.BodyID(want[:32]), synced)
		if err != nil {
			return endStream(w, err)
		}
		batch = append(batch, b)
		if b.Suffix != 0 {
			downloads++
			bytes += int(b.Size)
		}
		if downloads == 0 || downloads == batchDownloads || bytes >= batchBytes || len(want) == 32 {
			if err := s.sendBatch(w, r, g, batch); err != nil {
				return endStream(w, err)
			}
			batch, downloads, bytes = nil, 0, 0
		}
	}
	return endStream(w, nil)
}

// findBody looks for a body in the group that listed it, and then in the others, because a handoff
// may have carried it there since. synced holds the groups that had a read index in this request.
func (s *Server) findBody(
	ctx context.Context, listedBy cluster.GroupID, id cluster.BodyID, synced map[cluster.GroupID]bool,
) (*wantedBody, error) {
	b, err := s.findBodyIn(ctx, listedBy, id, synced)
	if err != nil || b.live {
		return b, err
	}
	for _, group := range s.c.Groups.Mail() {
		other, err := s.findBodyIn(ctx, group, id, synced)
		if err != nil || other.live {
			return other, err
		}
	}
	return b, nil
}

// findBodyIn looks for a body in one group. A negative answer needs a read index, because the
// snapshot may come from a node that is ahead of this one.
func (s *Server) findBodyIn(
	ctx context.Context, group cluster.GroupID, id cluster.BodyID, synced map[cluster.GroupID]bool,
) (*wantedBody, error) {
	b, live, err := s.c.FindBody(group, id)
	if err != nil {
		return nil, err
	}
	if live || synced[group] {
		b.ID = id
		return &wantedBody{Body: b, live: live, group: group}, nil
	}
	err = s.syncGroup(ctx, group)
	if err != nil {
		return nil, err
	}
	synced[group] = true
	return s.findBodyIn(ctx, group, id, synced)
}

func (s *Server) sendBatch(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant, batch []*wantedBody) error {
	var wg sync.WaitGroup
	for _, b := range batch {
		if b.Suffix != 0 {
			wg.Go(func() { b.data, b.err = s.c.Bodies.Download(r.Context(), b.group, b.ID) })
		}
	}
	wg.Wait()
	for _, b := range batch {
		// A grant may be revoked while it pulls.
		if _, err := s.Grant(g.Key); err != nil {
			return err
		}
		if err := s.sendBody(w, r, b); err != nil {
			return err
		}
	}
	return nil
}

func (s *Server) sendBody(w http.ResponseWriter, r *http.Request, wanted *wantedBody) error {
	group, id := wanted.group, wanted.ID
	b, err := wanted.data, wanted.err
	if !wanted.live || errors.Is(err, cluster.ErrGone) {
		s.updateStats(func(t *Stats) { t.Gone++ })
		return wire.Write(w, wire.KindGone, id[:])
	}
	if wanted.Suffix == 0 {
		b, err = s.readBody(group, id)
	}
	switch {
	case errors.Is(err, mailstore.ErrBucket):
		return wire.Write(w, wire.KindUnavailable, id[:])
	case errors.Is(err, cluster.ErrNotHere):
		return wire.Write(w, wire.KindNotHere, id[:])
	case errors.Is(err, mailstore.ErrDamaged), err == nil && sha256.Sum256(b) != id:
		// Verify sets it aside and has it healed; another node gives it.
		if err := s.c.Bodies.Verify(r.Context(), group, id); err != nil {
			s.c.Log.Warn("found a damaged body during a backup", "group", group, "err", err)
		}
		return wire.Write(w, wire.KindNotHere, id[:])
	case err != nil:
		return err
	}
	s.updateStats(func(t *Stats) {
		t.Bodies++
		t.BodyBytes += uint64(len(b))
	})
	return wire.Write(w, wire.KindBody, id[:], b)
}

func (s *Server) readBody(group cluster.GroupID, id cluster.BodyID) ([]byte, error) {
	h, err := s.c.Bodies.Open(group, id)
	if err != nil {
		return nil, err
	}
	defer h.Close()
	b := make([]byte, h.Size())
	n, err := h.ReadAt(b, 0)
	if n < len(b) && err != nil {
		return nil, err
	}
	return b, nil
}
