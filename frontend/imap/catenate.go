package imap

import (
	"bytes"
	"errors"
	"fmt"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// catenateMessages puts together the messages that are given in parts (RFC 4469).
func (c *call) catenateMessages(msgs []imapwire.AppendMessage) error {
	for i := range msgs {
		if msgs[i].Parts == nil {
			continue
		}
		// A part may be a message of an earlier command.
		if err := c.s.finishPipeline(); err != nil {
			return err
		}
		raw, err := c.joinParts(msgs[i].Parts)
		if err != nil {
			return err
		}
		// Binary, because parts of stored messages may contain NUL.
		msgs[i].Literal = &imapwire.Literal{Data: raw, Binary: true}
	}
	return nil
}

// maxCatenate is how many messages of the greatest size one command may hold.
const maxCatenate = 3

func (c *call) joinParts(parts []imapwire.CatPart) ([]byte, error) {
	var raw []byte
	limit := c.s.srv.config().Limits.MessageSize
	// reserve reserves memory for n more bytes.
	reserve := func(n int64) error {
		if int64(len(raw))+n > limit {
			return no(goimap.ResponseCodeTooBig, fmt.Sprintf("A message may have at most %d octets", limit))
		}
		if c.s.reserved+n > maxCatenate*limit {
			return no(goimap.ResponseCodeLimit, "Too much for one command")
		}
		return c.s.chargeMemory(n)
	}
	for i := range parts {
		p := &parts[i]
		if p.Literal != nil {
			if !p.Literal.Binary && bytes.IndexByte(p.Literal.Data, 0) >= 0 {
				return nil, &imapwire.SyntaxError{Text: "NUL needs a binary literal"}
			}
			if err := reserve(int64(len(p.Literal.Data))); err != nil {
				return nil, err
			}
			raw = append(raw, p.Literal.Data...)
			continue
		}
		var err error
		raw, err = c.appendURL(raw, p.URL, reserve)
		if err != nil {
			return nil, err
		}
	}
	return raw, nil
}

// badURL is the answer to a URL that names nothing of this account.
func badURL(url, text string) error {
	if url == "" {
		url = `""` // the code needs an argument (RFC 4469 section 5)
	}
	return no(withArgs(codeBadURL, "%s", imapwire.AppendURL(nil, url)), text)
}

// appendURL appends what a URL names, as FETCH BODY[...] would give it. reserve is asked
// before the bytes are read. \Seen is not set.
func (c *call) appendURL(raw []byte, url string, reserve func(int64) error) ([]byte, error) {
	u, ok := imapwire.ParseMessageURL(url)
	if !ok {
		return nil, badURL(url, "The URL does not name a message on this server")
	}
	owner, content, err := c.urlContent(&u)
	switch {
	case errors.Is(err, mailstore.ErrNoMailbox), errors.Is(err, mailstore.ErrExpunged), errors.Is(err, mailstore.ErrNotPermitted):
		return nil, badURL(url, "No such message")
	case err != nil:
		return nil, err
	}
	meter := c.s.budget.Meter(c.ctx)
	defer meter.Pay()
	o, err := c.s.newMessageReader(c.ctx, &meter, owner, content)
	if err != nil {
		return nil, err
	}
	func() {
		defer func() { err = errors.Join(err, o.close()) }()
		raw, ok, err = o.appendSection(raw, u.Section, reserve)
	}()
	if errors.Is(err, mailstore.ErrExpunged) {
		return nil, badURL(url, "No such message")
	}
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, badURL(url, "No such part")
	}
	return raw, nil
}

// findURLMailbox returns the mailbox that a URL names, or else the selected one.
func (c *call) findURLMailbox(u *imapwire.MessageURL) (*lookup.Account, mailstore.Mailbox, error) {
	s := c.s
	if u.Mailbox == "" {
		if s.box == nil {
			return nil, mailstore.Mailbox{}, mailstore.ErrNoMailbox
		}
		box, err := s.box.owner.MailboxByID(s.box.id)
		return s.box.owner, box, err
	}
	if err := c.syncOwner(s.account); err != nil {
		return nil, mailstore.Mailbox{}, err
	}
	f, err := c.findMailbox(u.Mailbox, mailstore.RightRead)
	return f.owner, f.box, err
}

// urlContent returns the content of a message that a URL names.
func (c *call) urlContent(u *imapwire.MessageURL) (*lookup.Account, *lookup.Content, error) {
	owner, box, err := c.findURLMailbox(u)
	if err != nil {
		return nil, nil, err
	}
	if u.UIDValidity != 0 && u.UIDValidity != box.UIDValidity {
		return nil, nil, mailstore.ErrNoMailbox
	}
	v := owner.Read()
	defer v.Close()
	exists := false
	var id mailstore.ContentID
	uid := mailstore.UID(u.UID)
	err = v.Messages(box.ID, mailstore.UIDSet{{First: uid, Last: uid}}, func(m *mailstore.Message) error {
		id, exists = m.Content, true
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	if !exists {
		return nil, nil, mailstore.ErrExpunged
	}
	content, err := v.Content(id)
	return owner, content, err
}

// appendSection appends a section of the message. ok is false if it does not exist.
func (o *messageReader) appendSection(raw []byte, sec *imapwire.Section, reserve func(int64) error) (_ []byte, ok bool, err error) {
	if isHeader(sec) || isFields(sec) {
		fields, ok, err := o.appendFields(nil, sec)
		if !ok || err != nil {
			return raw, ok, err
		}
		p := applyPartial(sec, piece{0, int64(len(fields))})
		if err := reserve(p.n); err != nil {
			return raw, false, err
		}
		return append(raw, fields[p.off:p.off+p.n]...), true, nil
	}
	p, _, ok, err := o.findSection(sec)
	if !ok || err != nil {
		return raw, ok, err
	}
	p = applyPartial(sec, p)
	if p.n == 0 {
		return raw, true, nil
	}
	if err := reserve(p.n); err != nil {
		return raw, false, err
	}
	if err := o.openBody(); err != nil {
		return raw, false, err
	}
	before := len(raw)
	raw, err = o.body.AppendRange(raw, p.off, p.n)
	if err != nil {
		return raw, true, err
	}
	if int64(len(raw)-before) != p.n {
		return raw, true, fmt.Errorf("%w: a message is shorter than its summary says", mailstore.ErrDamaged)
	}
	return raw, true, nil
}
