package lookup

import (
	"context"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
)

// Sending describes how an account sends mail to the outside.
type Sending struct {
	Delay   time.Duration  // before the first attempt
	Frozen  mailstore.Hold // the hold that new mail gets
	Entries int            // in the queue
	Bytes   uint64         // the sum of their sizes
	// Recipients, New and Refused count today's recipients (UTC): all of them, the addresses
	// that are not in the history, and those that did not exist or refused mail as spam.
	Recipients, New, Refused int
	// Indirect counts today's vacation replies, and forwarded copies that are not free.
	Indirect int
	Exceeded mailstore.DailyLimit // the limits that have held or stopped mail today
	// ForwardingOff is set if some target has refused too many forwarded messages in a row.
	ForwardingOff bool
}

// Sending returns the account's sending state at a time, from this node's state.
func (a *Account) Sending(now time.Time) (Sending, error) {
	r := a.mail.Read()
	defer a.reader.close(r)
	row, err := r.Sender(a.id)
	s := Sending{
		Delay: time.Duration(row.Delay) * time.Second, Frozen: row.Frozen, Entries: int(row.Entries), Bytes: row.Bytes,
		ForwardingOff: row.ForwardingOff(nil),
	}
	if int64(row.Day) >= day(now) {
		s.Recipients, s.New, s.Refused = int(row.Recipients), int(row.New), int(row.Refused)
		s.Indirect, s.Exceeded = int(row.Indirect), row.Exceeded|row.RepliesStopped
	}
	return s, err
}

// StoppedTargets returns those of the addresses to which the account no longer forwards, because
// they have refused too many messages in a row.
func (a *Account) StoppedTargets(targets []string) ([]string, error) {
	r := a.mail.Read()
	defer a.reader.close(r)
	row, err := r.Sender(a.id)
	return slices.DeleteFunc(slices.Clone(targets), func(address string) bool {
		local, _, _ := SplitAddress(address)
		return !row.ForwardingOff(new(a.keys.RecipientHash(local + "@" + RecipientDomain(address))))
	}), err
}

func day(t time.Time) int64 { return t.Unix() / (24 * 60 * 60) }

// addressRules is the rules of an account's addresses at one state of the directory.
type addressRules struct {
	at  directoryAt
	all map[string]rowseal.AddressRules
}

func (a *Account) addressRules(address string) (none rowseal.AddressRules, err error) {
	r, at := a.rules.Load(), a.reader.currentState()
	if r == nil || r.at != at {
		setting := rowseal.AddressSetting(a.id)
		sealed, err := a.reader.Setting(setting)
		if err != nil {
			return none, err
		}
		r = &addressRules{at: at}
		if r.all, err = a.keys.OpenAddressRules(setting, sealed); err != nil {
			return none, err
		}
		a.rules.Store(r)
	}
	if len(r.all) == 0 {
		return none, nil
	}
	return r.all[strings.ToLower(address)], nil
}

// Forwards returns the outside addresses that get a copy of the mail for one of the
// account's addresses, from this node's state. The caller must not change them.
func (a *Account) Forwards(address string) ([]string, error) {
	r, err := a.addressRules(address)
	return r.Forward, err
}

// IsForwardedByOperator reports whether the operator chose the result of Forwards.
func (a *Account) IsForwardedByOperator(address string) (bool, error) {
	r, err := a.addressRules(address)
	return r.ByOperator, err
}

// Senders returns the other accounts that may send as one of the account's addresses,
// from this node's state. The caller must not change them.
func (a *Account) Senders(address string) ([]mailstore.AccountID, error) {
	r, err := a.addressRules(address)
	return r.Senders, err
}

// LoopMark returns the value that marks a message as forwarded by this account.
func (a *Account) LoopMark() string { return fmt.Sprintf("%x", [16]byte(a.keys.ForwardMark("loop"))) }

// returnDays is how long the envelope sender of a forwarded message accepts bounces.
const returnDays = 14

// ReturnPath returns the envelope sender for mail to one of the account's addresses that
// it forwards at a time: "fwd=ACCOUNT.STAMP.MAC@DOMAIN", in the domain of ChooseSender.
// Unlike an SRS address, its local part always fits in 64 bytes, and it does not send
// bounces on to a sender that may be forged.
//
// STAMP holds the day in its low 16 bits and a tag of the domain above them. Earlier
// versions read it as a day in the future, so they accept it during an upgrade (P8).
func (a *Account) ReturnPath(ctx context.Context, address string, now time.Time) (string, error) {
	sender, err := a.ChooseSender(ctx, address)
	if err != nil {
		return "", err
	}
	domain := RecipientDomain(sender)
	return a.returnPath(a.tagDomain(domain)<<dayBits|day(now)&dayMask) + "@" + domain, nil
}

const (
	dayBits = 16
	dayMask = 1<<dayBits - 1
)

// tagDomain returns a keyed hash of a domain, from 1 to 32767.
func (a *Account) tagDomain(domain string) int64 {
	mac := a.keys.ForwardMark("domain " + domain)
	return int64(binary.BigEndian.Uint16(mac[:]))%math.MaxInt16 + 1
}

func (a *Account) returnPath(stamp int64) string {
	text := fmt.Sprintf("fwd=%x.%x.", uint64(a.id), stamp)
	mac := a.keys.ForwardMark(text)
	return fmt.Sprintf("%s%x", text, mac[:10])
}

// Returned returns the account whose ReturnPath, in the last 14 days, was this address, if
// the account still has an address in the domain. Otherwise it returns
// mailstore.ErrNoAddress. A return path of an earlier version has no tag, and is valid in
// each of the account's domains. The node catches up before it looks for the account (H8).
func (r *Reader) Returned(ctx context.Context, local, domain string, now time.Time) (*Account, error) {
	local = strings.ToLower(local)
	rest, ok := strings.CutPrefix(local, "fwd=")
	f := strings.Split(rest, ".")
	if !ok || len(f) != 3 {
		return nil, mailstore.ErrNoAddress
	}
	id, idErr := strconv.ParseUint(f[0], 16, 64)
	stamp, stampErr := strconv.ParseInt(f[1], 16, 32)
	domain, domainErr := CleanDomain(domain)
	if idErr != nil || stampErr != nil || domainErr != nil || stamp&dayMask+returnDays < day(now) {
		return nil, mailstore.ErrNoAddress
	}
	if err := r.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	a, err := r.openLocal(mailstore.AccountID(id))
	if errors.Is(err, mailstore.ErrNoAccount) {
		return nil, mailstore.ErrNoAddress
	} else if err != nil {
		return nil, err
	}
	if tag := stamp >> dayBits; subtle.ConstantTimeCompare([]byte(local), []byte(a.returnPath(stamp))) != 1 || tag != 0 && tag != a.tagDomain(domain) {
		return nil, mailstore.ErrNoAddress
	}
	info, err := r.AccountByID(a.id)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(info.Addresses, func(address string) bool { return RecipientDomain(address) == domain }) {
		return nil, mailstore.ErrNoAddress
	}
	return a, nil
}
