package source

import (
	"crypto/sha256"
	"errors"
	"io"
	"net/http"
	"strconv"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/wire"
)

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
	for ; len(want) > 0; want = want[32:] {
		// A grant may be revoked while it pulls.
		if _, err := s.Grant(g.Key); err != nil {
			return endStream(w, err)
		}
		id := cluster.BodyID(want[:32])
		live, err := s.c.Referenced(group, id)
		if err == nil && !live && !current {
			// The snapshot may come from another node that is ahead of this one.
			if err = s.syncGroup(r.Context(), group); err == nil {
				current = true
				live, err = s.c.Referenced(group, id)
			}
		}
		if err == nil {
			err = s.sendBody(w, r, group, id, live)
		}
		if err != nil {
			return endStream(w, err)
		}
	}
	return endStream(w, nil)
}

func (s *Server) sendBody(w http.ResponseWriter, r *http.Request, group cluster.GroupID, id cluster.BodyID, live bool) error {
	if !live {
		s.updateStats(func(t *Stats) { t.Gone++ })
		return wire.Write(w, wire.KindGone, id[:])
	}
	b, err := s.readBody(group, id)
	switch {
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
