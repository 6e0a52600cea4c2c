package source

import (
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
	live bool
	// data and err are the result of downloading it, if it is offloaded.
	data []byte
	err  error
}

// serveFetch serves bodies. An unreferenced body is reported as gone even if it is still on
// disk, because expunged mail is never served.
func (s *Server) serveFetch(w http.ResponseWriter, r *http.Request, g *grant.Grant) error {
	n, err := strconv.ParseUint(r.URL.Query().Get("group"), 10, 32)
	if err != nil {
		return badRequest{"no group"}
	}
	want, err := io.ReadAll(io.LimitReader(r.Body, 1<<20))
	if err != nil || len(want)%32 != 0 {
		return badRequest{"body ids"}
	}
	group, current := cluster.GroupID(n), false
	var batch []*wantedBody
	downloads, bytes := 0, 0
	for ; len(want) > 0; want = want[32:] {
		id, b := cluster.BodyID(want[:32]), &wantedBody{}
		b.Body, b.live, err = s.c.FindBody(group, id)
		if err == nil && !b.live && !current {
			// The snapshot may come from another node that is ahead of this one.
			if err = s.syncGroup(r.Context(), group); err == nil {
				current = true
				b.Body, b.live, err = s.c.FindBody(group, id)
			}
		}
		if err != nil {
			return endStream(w, err)
		}
		if b.ID, batch = id, append(batch, b); b.Suffix != 0 {
			downloads, bytes = downloads+1, bytes+int(b.Size)
		}
		if downloads == 0 || downloads == batchDownloads || bytes >= batchBytes || len(want) == 32 {
			if err := s.sendBatch(w, r, g, group, batch); err != nil {
				return endStream(w, err)
			}
			batch, downloads, bytes = nil, 0, 0
		}
	}
	return endStream(w, nil)
}

func (s *Server) sendBatch(w http.ResponseWriter, r *http.Request, g *grant.Grant, group cluster.GroupID, batch []*wantedBody) error {
	var wg sync.WaitGroup
	for _, b := range batch {
		if b.Suffix != 0 {
			wg.Go(func() { b.data, b.err = s.c.Bodies.Download(r.Context(), group, b.ID) })
		}
	}
	wg.Wait()
	for _, b := range batch {
		// A grant may be revoked while it pulls.
		if _, err := s.Grant(g.Key); err != nil {
			return err
		}
		if err := s.sendBody(w, r, group, b); err != nil {
			return err
		}
	}
	return nil
}

func (s *Server) sendBody(w http.ResponseWriter, r *http.Request, group cluster.GroupID, wanted *wantedBody) error {
	id, b, err := wanted.ID, wanted.data, wanted.err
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
	s.updateStats(func(t *Stats) { t.Bodies++; t.BodyBytes += uint64(len(b)) })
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
	if n == len(b) {
		err = nil
	}
	return b, err
}
