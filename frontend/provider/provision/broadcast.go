package provision

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// RecordBroadcasts names the cluster's record that holds a list of BroadcastProgress. Frozen.
const RecordBroadcasts = "broadcasts"

const (
	// MaxBroadcast bounds the text of a broadcast, in bytes.
	MaxBroadcast   = 32 << 10
	maxSubject     = 200 // bytes
	maxBroadcasts  = 100 // that are remembered
	BroadcastBatch = 250 // accounts that share one body
	// broadcastMemory is how long the same broadcast is not sent again.
	broadcastMemory = 7 * 24 * time.Hour
	// AbandonedAfter is the time without progress after which the sweep continues a broadcast.
	AbandonedAfter = 20 * time.Second
)

// Broadcasts sends one mail to many accounts.
type Broadcasts struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Log    *slog.Logger

	Settings  *Settings
	Directory *Directory
	Notifier  *Notifier
	Plans     *Plans
}

// Broadcast is a mail to all accounts that are not closed. The JSON is frozen.
type Broadcast struct {
	Subject string `json:"subject,omitempty"`
	Text    string `json:"text,omitempty"`
	// Plan and Domain, if set, select accounts by their plan and by any of their addresses.
	Plan   string `json:"plan,omitempty"`
	Domain string `json:"domain,omitempty"`
}

// BroadcastProgress is the progress of a Broadcast. The JSON is frozen.
type BroadcastProgress struct {
	Broadcast           // zero once it is done
	ID        string    `json:"id"`
	Began     time.Time `json:"began"`
	Updated   time.Time `json:"updated"`
	// Batch holds the accounts that get it next. They are fixed before the delivery, so that any
	// node can repeat that under the same operation id.
	Batch []mailstore.AccountID `json:"batch,omitempty"`
	Count int                   `json:"count,omitempty"` // of the accounts before Batch
}

// SendBroadcast stores a mail in the INBOX of accounts, as NotifyUser does, and returns their
// number. The sweep completes it if it is interrupted. For a week, the same broadcast is not sent again.
func (s *Broadcasts) SendBroadcast(ctx context.Context, b Broadcast) (accounts int, notes []string, err error) {
	b, err = s.checkBroadcast(ctx, b)
	if err != nil {
		return 0, nil, err
	}
	now, _ := s.Settings.ReadClock()
	id := fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "%q", []string{b.Subject, b.Text, b.Plan, b.Domain})))
	err = commit.ChangeRecord(ctx, s.Commit, RecordBroadcasts, func(all *[]BroadcastProgress) error {
		*all = slices.DeleteFunc(*all, func(x BroadcastProgress) bool {
			return !x.IsRunning() && now.Sub(x.Began) > broadcastMemory
		})
		if earlier := findBroadcast(*all, id); earlier != nil {
			notes = []string{"this broadcast began at " + formatTime(earlier.Began) + "; no account gets it twice"}
			return nil
		}
		if len(*all) >= maxBroadcasts || slices.ContainsFunc(*all, BroadcastProgress.IsRunning) {
			return mailstore.NewError(mailstore.ErrLimit,
				"another broadcast is being sent, or there were %d in the last week; try again later", maxBroadcasts)
		}
		batch, err := s.selectBatch(ctx, b, 0)
		if err != nil {
			return err
		}
		if len(batch) == 0 {
			return mailstore.NewError(mailstore.ErrNoAccount, "no account matches; see altmail account list")
		}
		*all = append(*all, BroadcastProgress{Broadcast: b, ID: id, Began: now, Updated: now, Batch: batch})
		return nil
	})
	if err != nil {
		return 0, nil, err
	}

	accounts, err = s.FinishBroadcast(ctx, id)
	if err != nil {
		return accounts, notes, fmt.Errorf("the broadcast has begun and will be finished automatically: %w", err)
	}
	return accounts, notes, nil
}

// IsRunning reports whether some accounts are yet to get the broadcast.
func (b BroadcastProgress) IsRunning() bool { return len(b.Batch) > 0 }

// findBroadcast returns the element of all that has an id, or nil.
func findBroadcast(all []BroadcastProgress, id string) *BroadcastProgress {
	for i := range all {
		if all[i].ID == id {
			return &all[i]
		}
	}
	return nil
}

// checkBroadcast checks a new broadcast, and returns it with the canonical name of its domain.
func (s *Broadcasts) checkBroadcast(ctx context.Context, b Broadcast) (Broadcast, error) {
	hasSubject := strings.TrimSpace(b.Subject) != "" && len(b.Subject) <= maxSubject
	hasText := strings.TrimSpace(b.Text) != "" && len(b.Text) <= MaxBroadcast
	isUTF8 := utf8.ValidString(b.Subject+b.Text) && !strings.ContainsRune(b.Subject+b.Text, 0)
	if !hasSubject || !hasText || !isUTF8 {
		return Broadcast{}, mailstore.NewError(mailstore.ErrBadName,
			"a broadcast needs a subject of at most %d bytes and a text of at most %d KiB, in UTF-8",
			maxSubject, MaxBroadcast>>10)
	}
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return Broadcast{}, err
	}
	if b.Plan != "" {
		if _, err := s.Plans.findPlan(b.Plan); err != nil {
			return Broadcast{}, err
		}
	}
	if b.Domain != "" {
		clean, err := domain.CleanName(b.Domain)
		if err != nil {
			return Broadcast{}, err
		}
		b.Domain = clean
	}
	return b, nil
}

// selectBatch returns the next recipients of a broadcast, in the order of their ids.
func (s *Broadcasts) selectBatch(ctx context.Context, b Broadcast, after mailstore.AccountID) ([]mailstore.AccountID, error) {
	var batch []mailstore.AccountID
	for {
		page, err := s.Lookup.Accounts(after, BroadcastBatch)
		if err != nil {
			return nil, err
		}
		if len(page) == 0 {
			return batch, nil
		}
		for _, i := range page {
			after = i.ID
			selected, err := s.isSelected(ctx, b, i)
			if err != nil {
				return nil, err
			}
			if selected {
				batch = append(batch, i.ID)
			}
			if len(batch) == BroadcastBatch {
				return batch, nil
			}
		}
	}
}

// isSelected reports whether a broadcast is meant for an account.
func (s *Broadcasts) isSelected(ctx context.Context, b Broadcast, i lookup.AccountInfo) (bool, error) {
	if i.Status != lookup.Active && i.Status != lookup.Suspended {
		return false, nil
	}
	inDomain := func(addr string) bool { return address.FindDomain(addr) == b.Domain }
	if b.Domain != "" && !slices.ContainsFunc(i.Addresses, inDomain) {
		return false, nil
	}
	if b.Plan == "" {
		return true, nil
	}
	terms, err := s.Directory.readTerms(ctx, i.ID)
	if errors.Is(err, mailstore.ErrDamaged) { // the job account-sweep fails for it too, so the status shows it
		s.Log.Warn("an account cannot take a broadcast", "account", i.ID, "err", err)
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return terms.Plan == b.Plan, nil
}

// FinishBroadcast delivers the remaining batches of a broadcast, and returns its number of accounts.
func (s *Broadcasts) FinishBroadcast(ctx context.Context, id string) (accounts int, err error) {
	more := true
	deliverNext := func(ctx context.Context, all []BroadcastProgress) error {
		b := findBroadcast(all, id)
		if b == nil {
			more = false
			return nil
		}
		if b.IsRunning() {
			if err := s.deliverBatch(ctx, b); err != nil {
				return err
			}
		}
		accounts = b.Count
		more = b.IsRunning()
		return nil
	}
	for more {
		job.ReportProgress(ctx)
		ctx, cancel := context.WithTimeout(ctx, addTimeout)
		err := commit.ChangeRecord(ctx, s.Commit, RecordBroadcasts, func(all *[]BroadcastProgress) error {
			return deliverNext(ctx, *all)
		})
		cancel()
		if err != nil {
			return accounts, err
		}
	}
	return accounts, nil
}

// deliverBatch delivers a broadcast's batch and selects the next.
func (s *Broadcasts) deliverBatch(ctx context.Context, b *BroadcastProgress) error {
	domains, err := s.Lookup.ListDomainNames()
	if err != nil {
		return err
	}
	fallback := "invalid"
	if len(domains) > 0 {
		fallback = domains[0]
	}
	if t, err := s.Lookup.Postmaster(); err == nil {
		fallback = address.FindDomain(t.Address)
	}
	m, err := s.Notifier.composeNotice(fallback, "undisclosed-recipients:;", b.Subject, b.Text)
	if err != nil {
		return err
	}
	to := make([]commit.Recipient, len(b.Batch))
	for n, id := range b.Batch {
		to[n] = commit.Recipient{Account: id, Prefix: []byte(noticePrefix)}
	}
	op := DeriveOp(fmt.Sprint(b.ID, b.Began.Unix(), b.Batch[0]))
	for n, err := range s.Commit.Deliver(ctx, op, &m, to) {
		switch {
		case err == nil:
			b.Count++
		case errors.Is(err, mailstore.ErrDamaged), errors.Is(err, mailstore.ErrLimit):
			s.Log.Warn("an account cannot take a broadcast", "account", b.Batch[n], "err", err)
		case !errors.Is(err, mailstore.ErrNoAccount):
			return err
		}
	}
	b.Updated, _ = s.Settings.ReadClock()
	b.Batch, err = s.selectBatch(ctx, b.Broadcast, b.Batch[len(b.Batch)-1])
	if err != nil {
		return err
	}
	if !b.IsRunning() {
		b.Broadcast = Broadcast{}
	}
	return nil
}
