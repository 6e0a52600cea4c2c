package importjob

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"math"
	"net"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	day = 24 * time.Hour
	// maxCredential bounds a login name and a password, in bytes.
	maxCredential = 256
	// An import leaves one part in spareDivisor of the quota free, but at most maxSpare bytes, so
	// that new mail still arrives.
	spareDivisor = 50
	maxSpare     = 50 << 20
)

// Service starts and cancels imports. It works at any node, and is safe for concurrent use.
type Service struct{ *provision.Rules }

// Request describes an account on another server.
type Request struct {
	// Server is a host, which may be followed by :993, or by :143 for STARTTLS.
	Server, User, Password string
	// Again also copies the messages that were copied before and have been deleted here.
	Again bool
	// ByOperator exempts the import from the user's daily limit.
	ByOperator bool
}

// StartImport stores a request for the Runner. Its errors are sentences for the user:
// mailstore.ErrBadName for invalid input, ErrExists during an import, ErrLimit after too many, and
// ErrNotPermitted if the account can take no mail.
func (s Service) StartImport(ctx context.Context, id mailstore.AccountID, q Request) error {
	host, port, err := parseServer(q.Server)
	if err != nil {
		return err
	}
	if !isCredential(q.User) || !isCredential(q.Password) {
		return mailstore.NewError(mailstore.ErrBadName,
			"give the old address and its password, each on one line of at most %d bytes", maxCredential)
	}
	server := net.JoinHostPort(host, port)
	return s.changeRecord(ctx, id, func(r *record) error {
		if r.IsActive() {
			return errActive
		}
		a, err := s.Lookup.Open(ctx, id)
		if err != nil {
			return err
		}
		if err := s.checkStart(ctx, a); err != nil {
			return err
		}
		login, err := s.Lookup.Credentials(a)
		if err != nil {
			return err
		}
		now, incarnation := s.Settings.ReadClock()
		if !q.ByOperator {
			if err := r.countStart(now, s.Settings.ReadPolicy().ImportsPerDay); err != nil {
				return err
			}
		}
		if r.Incarnation != incarnation {
			r.Sources = nil // the account may have lost mail that they count as done
		}
		r.chooseSource(hashName(host+" "+q.User), q.Again)
		r.Status = Status{State: Running, Server: server, User: q.User, Started: now}
		r.Work = work{Password: q.Password, ByOperator: q.ByOperator, Credential: identifyCredential(login)}
		r.Findings = findings{}
		r.Run = rand.Text()
		r.OwesNotice = false
		r.Incarnation = incarnation
		return nil
	})
}

var errActive = mailstore.NewError(mailstore.ErrExists, "an import is under way; wait for its end, or cancel it")

func isCredential(s string) bool {
	return s != "" && len(s) <= maxCredential && utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}

// hashName returns a short key for a name of any length.
func hashName(name string) string {
	sum := sha256.Sum256([]byte(name))
	return base64.RawURLEncoding.EncodeToString(sum[:12])
}

// checkStart returns an error if a new import could not work.
func (s Service) checkStart(ctx context.Context, a *lookup.Account) error {
	if err := a.Sync(ctx); err != nil {
		return err
	}
	obstacle, err := s.findObstacle(ctx, a, 1)
	if err != nil || obstacle == "" {
		return err
	}
	return mailstore.NewError(mailstore.ErrNotPermitted,
		"the import cannot begin. %s", strings.TrimSuffix(obstacle.Explain(), "."))
}

// countStart charges a start to the daily limit, whatever comes of it.
func (r *record) countStart(now time.Time, limit int) error {
	if limit == 0 {
		return mailstore.NewError(mailstore.ErrNotPermitted, "your provider has turned imports off")
	}
	r.Starts = slices.DeleteFunc(r.Starts, func(t time.Time) bool { return now.Sub(t) >= day })
	if len(r.Starts) >= limit {
		return mailstore.NewError(mailstore.ErrLimit, "you have started too many imports in 24 hours; try again tomorrow")
	}
	r.Starts = append(r.Starts, now)
	return nil
}

// chooseSource makes a source the first one. With forget, it begins without a history.
func (r *record) chooseSource(key string, forget bool) {
	chosen := source{Key: key, Salt: rand.Text()}
	if i := slices.IndexFunc(r.Sources, func(s source) bool { return s.Key == key }); i >= 0 {
		hasNumbersLeft := r.Sources[i].Numbered < math.MaxUint16/2
		if !forget && hasNumbersLeft {
			chosen = r.Sources[i]
		}
		r.Sources = slices.Delete(r.Sources, i, i+1)
	}
	r.Sources = slices.DeleteFunc(r.Sources, func(s source) bool { return s.Numbered == 0 }) // they have no history
	r.Sources = slices.Insert(r.Sources, 0, chosen)
	r.trimSources()
}

// CancelImport ends an account's import, if one is active, and erases the password. The copies stay.
func (s Service) CancelImport(ctx context.Context, id mailstore.AccountID) error {
	return s.changeRecord(ctx, id, func(r *record) error {
		if r.IsActive() {
			r.endImport(Canceled, "", s.readTime())
		}
		return nil
	})
}

// ReadStatus returns the status of an account's latest import, as this node knows it.
func ReadStatus(a *lookup.Account) (Status, error) {
	r, _, err := lookup.ReadAccountRecord[record](a, recordName)
	return r.Status, err
}

// identifyCredential returns a value that changes whenever the account's password is set.
func identifyCredential(l *lookup.Login) string {
	var ids []byte
	for _, id := range l.Credentials {
		ids = append(ids, id[:]...)
	}
	return hashName(string(ids))
}

func (s Service) readTime() time.Time {
	now, _ := s.Settings.ReadClock()
	return now
}

// findObstacle returns what keeps an account from importing a message of so many bytes, or "". The
// size 0 stands for no message, which needs no room.
func (s Service) findObstacle(ctx context.Context, a *lookup.Account, size uint64) (Reason, error) {
	info, err := s.Lookup.AccountByID(a.ID())
	switch {
	case err != nil:
		return "", err
	case info.Step >= lookup.StepClosed || info.Status >= lookup.Closing:
		return ReasonClosed, nil
	case info.Status != lookup.Active:
		return ReasonSuspended, nil
	case info.Step >= lookup.StepReadOnly:
		return ReasonUnpaid, nil
	}
	quota, err := a.Quota()
	if err != nil {
		return "", err
	}
	if size > 0 && !hasRoom(quota, size) {
		return ReasonFull, nil
	}
	err = s.Commit.CheckReserve(ctx, a.Group(), a.ID())
	if errors.Is(err, cluster.ErrNoSpace) {
		return ReasonDisk, nil
	}
	return "", err
}

// hasRoom reports whether an import may add a message of so many bytes.
func hasRoom(q lookup.Quota, size uint64) bool {
	fitsBytes := q.LimitBytes == 0 || q.UsedBytes+size <= q.LimitBytes-min(q.LimitBytes/spareDivisor, maxSpare)
	fitsCount := q.LimitMessages == 0 || q.UsedMessages < q.LimitMessages-q.LimitMessages/spareDivisor
	return fitsBytes && fitsCount
}
