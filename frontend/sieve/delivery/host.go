package delivery

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/frontend/sieve/scriptcache"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

var uses = map[string]mailstore.SpecialUse{
	`\archive`: mailstore.UseArchive, `\drafts`: mailstore.UseDrafts, `\junk`: mailstore.UseJunk,
	`\sent`: mailstore.UseSent, `\trash`: mailstore.UseTrash,
}

// host implements sieve.Host for one run.
type host struct {
	ctx     context.Context
	runner  *Runner
	account *lookup.Account
	now     time.Time
	current bool // the node's state and its time were current when the run began
	synced  bool

	included  map[string]*sieve.Script
	loader    *scriptcache.Loader
	read      int // bytes of scripts
	mailboxes []mailstore.Mailbox
}

// findMailbox returns a mailbox. It reports one as missing only after the node has caught up,
// because negative answers need a read index (H8).
func (h *host) findMailbox(get func() (mailstore.Mailbox, error)) (name string, err error) {
	box, err := get()
	if errors.Is(err, mailstore.ErrNoMailbox) && !h.current && !h.synced {
		if err := h.account.Sync(h.ctx); err != nil {
			return "", err
		}
		h.synced = true
		box, err = get()
	}
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return "", nil
	}
	return box.Name, err
}

func (h *host) Mailbox(name string) (sieve.Mailbox, error) {
	clean, err := lookup.CleanName(name)
	if err != nil {
		return sieve.Mailbox{}, nil
	}
	found, err := h.findMailbox(func() (mailstore.Mailbox, error) { return h.account.Mailbox(clean) })
	return sieve.Mailbox{Name: clean, Exists: found != ""}, err
}

func (h *host) MailboxByID(id string) (string, error) {
	n, err := strconv.ParseUint(strings.TrimPrefix(id, "F"), 10, 32)
	if err != nil || mailstore.MailboxID(n).ObjectID() != id {
		return "", nil
	}
	return h.findMailbox(func() (mailstore.Mailbox, error) { return h.account.MailboxByID(mailstore.MailboxID(n)) })
}

func (h *host) MailboxesByUse(use string) (names []string, err error) {
	if h.mailboxes == nil {
		h.mailboxes, _, err = h.account.Mailboxes()
		if err != nil {
			return nil, err
		}
	}
	bit := uses[strings.ToLower(use)]
	for i := range h.mailboxes {
		if box := &h.mailboxes[i]; box.SpecialUse&bit != 0 {
			names = append(names, box.Name)
		}
	}
	return names, nil
}

func (h *host) compile(src []byte) (*sieve.Script, error) {
	h.read += len(src)
	return h.loader.Load(src)
}

// loadCost returns the cost of reading and compiling the scripts of the run.
func (h *host) loadCost() int { return h.read + costCompile*h.loader.Compiled }

func (h *host) Script(name string) (*sieve.Script, error) {
	if s := h.included[name]; s != nil {
		return s, nil
	}
	src, err := h.account.Script(name)
	if errors.Is(err, lookup.ErrNoScript) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if h.included == nil {
		h.included = map[string]*sieve.Script{}
	}
	h.included[name], err = h.compile(src)
	return h.included[name], err
}

// Remembered goes by the state time alone if that is current, so that a wrong clock
// cannot make apply refuse the outcome again.
func (h *host) Remembered(key string) (bool, error) {
	if h.current {
		return h.account.Remembered(key, time.Time{})
	}
	return h.account.Remembered(key, h.now)
}

func (h *host) Owns(addr string) (bool, error) {
	_, domain, _ := address.Split(addr)
	clean, err := address.CleanDomain(domain)
	if err != nil {
		return false, nil
	}
	store := h.runner.cfg.Lookup
	if served, err := store.LocalDomain(clean); err != nil || !served {
		return false, err
	}
	return store.Owns(h.ctx, h.account.ID(), addr)
}

func (h *host) FindPrivateAlias(address string) (string, error) {
	return h.runner.cfg.Lookup.FindPrivateAlias(address)
}

func (h *host) ChooseSender(address string) (string, error) {
	return h.account.ChooseSender(h.ctx, address)
}
