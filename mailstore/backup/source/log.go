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
func (s *Server) serveLog(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) error {
	sess, group, err := s.findGroup(r, g)
	if err != nil {
		return err
	}
	after, err := strconv.ParseUint(r.URL.Query().Get("after"), 10, 64)
	if err != nil {
		return badRequest{"no index"}
	}
	to, _ := group.view.Index()
	return sess.use(func() error {
		if s.c.Entries == nil || after > to {
			return endStream(w, wire.Write(w, wire.KindNotHere))
		}
		out := logSender{server: s, session: sess, group: group.id, w: w}
		err := s.c.Entries(r.Context(), group.id, after+1, to, out.addEntry)
		if errors.Is(err, cluster.ErrNotHere) {
			return endStream(w, wire.Write(w, wire.KindNotHere))
		}
		if err != nil {
			return endStream(w, err)
		}
		return endStream(w, out.sendPiece())
	})
}

// logSender sends a group's entries in sealed pieces.
type logSender struct {
	server  *Server
	session *session
	group   cluster.GroupID
	w       http.ResponseWriter

	piece  []byte // the entries that are not sent yet
	number uint32 // of that piece
}

// addEntry adds an entry to the piece, and sends the piece when it is full.
func (l *logSender) addEntry(e *cluster.Entry) error {
	l.piece = wire.AppendEntry(l.piece, e)
	if len(l.piece) >= logPiece {
		return l.sendPiece()
	}
	return nil
}

// sendPiece seals and sends the piece, unless it is empty, and begins the next.
func (l *logSender) sendPiece() error {
	if len(l.piece) == 0 {
		return nil
	}
	id, sealed, err := l.session.sealer.Log(uint32(l.group), l.server.c.Cluster, l.piece)
	if err != nil {
		return err
	}
	if !l.session.touch() {
		return errNoSession
	}
	l.server.updateStats(func(t *Stats) { t.SealedBytes += uint64(len(sealed)) })
	number := binary.BigEndian.AppendUint32(nil, l.number)
	l.piece = l.piece[:0]
	l.number++
	return wire.Write(l.w, wire.KindSealed, number, id[:], sealed)
}
