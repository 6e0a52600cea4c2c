package lookup

import (
	"context"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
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
	if err != nil {
		return Sending{}, err
	}
	s := Sending{
		Delay:         time.Duration(row.Delay) * time.Second,
		Frozen:        row.Frozen,
		Entries:       int(row.Entries),
		Bytes:         row.Bytes,
		ForwardingOff: row.ForwardingOff(nil),
	}
	if int64(row.Day) >= day(now) {
		s.Recipients = int(row.Recipients)
		s.New = int(row.New)
		s.Refused = int(row.Refused)
		s.Indirect = int(row.Indirect)
		s.Exceeded = row.Exceeded | row.RepliesStopped
	}
	return s, nil
}

// StoppedTargets returns those of the addresses to which the account no longer forwards, because
// they have refused too many messages in a row.
func (a *Account) StoppedTargets(targets []string) ([]string, error) {
	r := a.mail.Read()
	defer a.reader.close(r)
	row, err := r.Sender(a.id)
	if err != nil {
		return nil, err
	}
	isForwarding := func(addr string) bool {
		h := a.keys.RecipientHash(address.WithCleanDomain(addr))
		return !row.ForwardingOff(&h)
	}
	return slices.DeleteFunc(slices.Clone(targets), isForwarding), nil
}

// day returns the number of a day in UTC, counted from the Unix epoch.
func day(t time.Time) int64 { return t.Unix() / (24 * 60 * 60) }

// CountOwnTargets returns the number of forwarding targets that the user has set for all addresses of
// the account, from this node's state. A target of several addresses counts for each.
func (a *Account) CountOwnTargets() (n int, err error) {
	all, err := a.ReadAliases()
	if err != nil {
		return 0, err
	}
	for _, r := range all {
		if !r.ByOperator {
			n += len(r.Forward)
		}
	}
	return n, nil
}

// Forwards returns the addresses that get a copy of the mail for one of the
// account's addresses, from this node's state. The caller must not change them.
func (a *Account) Forwards(address string) ([]string, error) {
	r, err := a.ReadAlias(address)
	return r.Forward, err
}

// IsForwardedByOperator reports whether the operator chose the result of Forwards.
func (a *Account) IsForwardedByOperator(address string) (bool, error) {
	r, err := a.ReadAlias(address)
	return r.ByOperator, err
}

// Senders returns the other accounts that may send as one of the account's addresses,
// from this node's state. The caller must not change them.
func (a *Account) Senders(address string) ([]mailstore.AccountID, error) {
	r, err := a.ReadAlias(address)
	return r.Senders, err
}

// LoopMark returns the value that marks a message to one of the account's addresses as forwarded.
// Each private alias has a mark of its own, so that no mark links it to another address (H30).
func (a *Account) LoopMark(address string) (string, error) {
	alias := ""
	if address != a.address {
		var err error
		alias, err = a.reader.FindPrivateAlias(address)
		if err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("%x", [16]byte(a.keys.ForwardMark("loop"+alias))), nil
}

// returnDays is how long the envelope sender of a forwarded message accepts bounces.
const returnDays = 14

// ReturnPath returns the envelope sender for mail to one of the account's addresses that
// it forwards at a time: "fwd=ACCOUNT.DAY.NONCE.MAC@DOMAIN", in the domain of ChooseSender.
// Unlike an SRS address, its local part always fits in 64 bytes, and it does not send
// bounces on to a sender that may be forged.
//
// NONCE is a keyed hash of the address and the day, and ACCOUNT is masked with a keyed hash of
// MAC. So the paths of two addresses do not show that they belong to one account (H30).
func (a *Account) ReturnPath(ctx context.Context, addr string, now time.Time) (string, error) {
	sender, err := a.ChooseSender(ctx, addr)
	if err != nil {
		return "", err
	}
	domain := address.FindDomain(sender)
	nonce := a.keys.ForwardMark(fmt.Sprintf("nonce %x %s", day(now), strings.ToLower(addr)))
	local, err := a.formatReturnPath(fmt.Sprintf("%x.%x", day(now), nonce[:5]), domain)
	if err != nil {
		return "", err
	}
	return local + "@" + domain, nil
}

// formatReturnPath returns the local part of a return path. stamp is "DAY.NONCE".
func (a *Account) formatReturnPath(stamp, domain string) (string, error) {
	sum := a.keys.ForwardMark("return " + stamp + " " + domain)
	mac := fmt.Sprintf("%x", sum[:10])
	mask, err := a.reader.deriveMask(mac)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("fwd=%016x.%s.%s", uint64(a.id)^mask, stamp, mac), nil
}

// deriveMask returns the bits that hide the account in a return path.
func (r *Reader) deriveMask(mac string) (uint64, error) {
	// No address has a space, so this is never the hash of one.
	h, err := r.AddressHash("mask " + mac)
	return binary.BigEndian.Uint64(h[:]), err
}

// returnPath holds the fields of a local part that ReturnPath has made.
type returnPath struct {
	maskedAccount uint64
	day           int64
	stamp         string // "DAY.NONCE"
	mac           string
}

// parseReturnPath splits a local part in lower case. It does not check the MAC.
func parseReturnPath(local string) (returnPath, bool) {
	rest, ok := strings.CutPrefix(local, "fwd=")
	fields := strings.Split(rest, ".")
	if !ok || len(fields) != 4 {
		return returnPath{}, false
	}
	masked, err := strconv.ParseUint(fields[0], 16, 64)
	if err != nil {
		return returnPath{}, false
	}
	sent, err := strconv.ParseInt(fields[1], 16, 32)
	if err != nil {
		return returnPath{}, false
	}
	return returnPath{maskedAccount: masked, day: sent, stamp: fields[1] + "." + fields[2], mac: fields[3]}, true
}

// Returned returns the account whose ReturnPath, in the last 14 days, was this address, if the
// account still has an address in the domain. Otherwise it returns mailstore.ErrNoAddress. The node
// catches up before it looks for the account, because negative answers need a read index (H8).
func (r *Reader) Returned(ctx context.Context, local, domain string, now time.Time) (*Account, error) {
	local = strings.ToLower(local)
	path, ok := parseReturnPath(local)
	if !ok || path.day+returnDays < day(now) {
		return nil, mailstore.ErrNoAddress
	}
	domain, err := address.CleanDomain(domain)
	if err != nil {
		return nil, mailstore.ErrNoAddress
	}
	if err := r.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	mask, err := r.deriveMask(path.mac)
	if err != nil {
		return nil, err
	}
	a, err := r.openLocal(mailstore.AccountID(path.maskedAccount ^ mask))
	if errors.Is(err, mailstore.ErrNoAccount) {
		return nil, mailstore.ErrNoAddress
	}
	if err != nil {
		return nil, err
	}
	want, err := a.formatReturnPath(path.stamp, domain)
	if err != nil {
		return nil, err
	}
	if subtle.ConstantTimeCompare([]byte(local), []byte(want)) != 1 {
		return nil, mailstore.ErrNoAddress
	}
	info, err := r.AccountByID(a.id)
	if err != nil {
		return nil, err
	}
	isInDomain := func(addr string) bool { return address.FindDomain(addr) == domain }
	if !slices.ContainsFunc(info.Addresses, isInDomain) {
		return nil, mailstore.ErrNoAddress
	}
	return a, nil
}
