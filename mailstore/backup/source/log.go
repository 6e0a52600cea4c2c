package source

import (
	"encoding/binary"
	"errors"
	"net/http"
	"strconv"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/wire"
)

// logPiece is how many bytes of entries are sealed together, except for the last one.
const logPiece = 1 << 20

// serveLog serves a group's entries from an index up to the session's, so that any state in
// between can be rebuilt. It answers KindNotHere if the log does not reach back that
// far.
func (s *Server) serveLog(w http.ResponseWriter, r *http.Request, g *grant.Grant) error {
	x, p, err := s.findGroup(r, g)
	if err != nil {
		return err
	}
	after, err := strconv.ParseUint(r.URL.Query().Get("after"), 10, 64)
	if err != nil {
		return badRequest{"no index"}
	}
	to, _ := p.view.Index()
	return x.use(func() error {
		if s.c.Entries == nil || after > to {
			return endStream(w, wire.Write(w, wire.KindNotHere))
		}
		var piece []byte
		n := uint32(0)
		send := func() error {
			id, sealed, err := x.sealer.Log(uint32(p.id), s.c.Cluster, piece)
			if err != nil {
				return err
			}
			if !x.touch() {
				return errNoSession
			}
			s.updateStats(func(t *Stats) { t.SealedBytes += uint64(len(sealed)) })
			err = wire.Write(w, wire.KindSealed, binary.BigEndian.AppendUint32(nil, n), id[:], sealed)
			piece = piece[:0]
			n++
			return err
		}
		err := s.c.Entries(r.Context(), p.id, after+1, to, func(e *cluster.Entry) error {
			piece = wire.AppendEntry(piece, e)
			if len(piece) >= logPiece {
				return send()
			}
			return nil
		})
		if errors.Is(err, cluster.ErrNotHere) {
			return endStream(w, wire.Write(w, wire.KindNotHere))
		}
		if err != nil {
			return endStream(w, err)
		}
		if len(piece) > 0 {
			return endStream(w, send())
		}
		return endStream(w, nil)
	})
}
