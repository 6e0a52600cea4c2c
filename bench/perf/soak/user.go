package soak

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
)

const (
	// keptMessages is how many messages a busy user keeps, so that the stored mail stops growing.
	keptMessages = 100
	// thinkTime is the mean pause between two operations of a user.
	thinkTime = 500 * time.Millisecond
	// namePrefix begins the subject of each message of a user. Other mail is from the provider.
	namePrefix = "soak"
	// correspondent is the address at the outside with which all users exchange mail.
	correspondent = "writer@example.org"
)

// errNotArrived means that mail for the outside was acknowledged, but is neither delivered nor returned.
var errNotArrived = errors.New("mail for the outside has not arrived")

// The names of the operations whose latency is plotted.
const (
	opDeliver = "delivery"
	opStore   = "STORE"
	opFetch   = "FETCH"
)

// operation is something that a user does.
type operation struct {
	name   string
	weight int
	run    func(*user) error
	// needsMail means that the user must be logged in, and must know a message.
	needsMail bool
}

var operations = []operation{
	{opDeliver, 12, (*user).receiveMail, false},
	{"submission", 2, (*user).sendMail, false},
	{"login", 1, (*user).openIMAP, false},
	{"APPEND", 2, (*user).appendMail, true},
	{opStore, 10, (*user).changeFlag, true},
	{opFetch, 16, (*user).readMessage, true},
	{"SEARCH", 2, (*user).searchMail, true},
	{"IDLE", 2, (*user).awaitNews, true},
	{"EXPUNGE", 3, (*user).expungeOldMail, true},
}

// message is a message in a user's INBOX.
type message struct {
	uid  uint32
	name string
}

// user is the only client of one account. It does one operation at a time.
type user struct {
	lab.Account
	test   *test
	rng    *rand.Rand
	imap   *client.IMAP // nil while the user is logged out
	keeps  int          // messages
	ledger ledger
	listed []message // the messages of the last listing that must still exist
	sent   []string  // acknowledged mail for the outside, until verifySent has found it
}

func newUser(t *test, number int) *user {
	return &user{
		Account: lab.Account{
			Address:  fmt.Sprintf("busy%d@altmail.example", number+1),
			Password: fmt.Sprintf("passwort-%d-%x-under-load", number+1, t.Seed),
		},
		test:   t,
		rng:    rand.New(rand.NewPCG(t.Seed, uint64(number))),
		keeps:  keptMessages,
		ledger: ledger{},
	}
}

// useMail does random operations until the test stops.
func (u *user) useMail() {
	defer u.closeIMAP()
	var choices []operation
	for _, o := range operations {
		choices = append(choices, slices.Repeat([]operation{o}, o.weight)...)
	}
	for {
		select {
		case <-u.test.stopped:
			return
		case <-time.After(rand.N(2 * thinkTime)):
			u.runOperation(choices[u.rng.IntN(len(choices))])
		}
	}
}

func (u *user) runOperation(o operation) {
	u.test.working.RLock()
	defer u.test.working.RUnlock()
	if o.needsMail && (u.imap == nil || len(u.listed) == 0) {
		o = operation{name: "login", run: (*user).openIMAP}
	}
	began := time.Now()
	err := o.run(u)
	u.test.recordOperation(u, o.name, time.Since(began), err)
	if err != nil && !client.Usable(err) {
		u.closeIMAP()
	}
}

// openIMAP logs in at any node, and lists the INBOX.
func (u *user) openIMAP() error {
	u.closeIMAP()
	c, err := client.DialIMAP(u.test.pickNode(u.rng).IMAP, u.Address, u.Password, patience)
	if err != nil {
		return err
	}
	u.imap = c
	_, err = u.listMail()
	return err
}

func (u *user) closeIMAP() {
	if u.imap != nil {
		u.imap.Close()
		u.imap = nil
	}
}

// listMail selects the INBOX, compares it with the ledger, and returns its messages, oldest first.
func (u *user) listMail() ([]message, error) {
	u.listed = nil
	_, err := u.imap.Select("INBOX", "")
	if err != nil {
		return nil, err
	}
	items, err := u.imap.Fetch("1:*", "BODY.PEEK[HEADER]", "")
	if err != nil {
		return nil, err
	}
	var all []message
	var names []string
	for _, item := range items {
		name := client.Header(item.Data, "Subject")
		if !strings.HasPrefix(name, namePrefix) {
			continue
		}
		all = append(all, message{item.UID, name})
		names = append(names, name)
		if u.ledger[name] {
			u.listed = append(u.listed, message{item.UID, name})
		}
	}
	return all, u.ledger.compareNames(names)
}

// composeMail returns a new message and its name, which is its subject.
func (u *user) composeMail() (string, []byte) {
	sizes := []int{1000, 2000, 3000, 5000, 5000, 8000, 20_000, 100_000}
	name := fmt.Sprintf("%s%016x", namePrefix, u.rng.Uint64())
	return name, client.Octets(name, sizes[u.rng.IntN(len(sizes))])
}

func (u *user) pickMessage() message {
	return u.listed[u.rng.IntN(len(u.listed))]
}

func (u *user) receiveMail() error {
	return u.receiveMailAt(u.test.pickNode(u.rng))
}

func (u *user) receiveMailAt(n *lab.Node) error {
	name, raw := u.composeMail()
	answer := client.Deliver(n.SMTP, false, correspondent, []string{u.Address}, raw, patience)[0]
	if !answer.Refused {
		u.ledger[name] = answer.Done
	}
	return answer.Err
}

func (u *user) appendMail() error {
	name, raw := u.composeMail()
	_, _, err := u.imap.Append("INBOX", nil, raw)
	u.ledger[name] = err == nil
	return err
}

func (u *user) sendMail() error {
	name, text := u.composeMail()
	raw := fmt.Appendf(nil, "From: %s\r\nSubject: %s\r\n\r\n%s", u.Address, name, text)
	from := client.Sender{Address: u.Address, Password: u.Password}
	err := client.Dialer{Timeout: patience}.Submit(u.test.ctx, u.test.pickNode(u.rng).Submission, from, correspondent, raw)
	if err != nil {
		return err
	}
	u.sent = append(u.sent, name)
	return nil
}

func (u *user) changeFlag() error {
	change := []string{"+FLAGS", "-FLAGS"}[u.rng.IntN(2)]
	_, _, err := u.imap.Store(u.pickMessage().uid, change, []string{`\Flagged`}, 0)
	return err
}

func (u *user) readMessage() error {
	return u.verifyMessage(u.pickMessage())
}

func (u *user) searchMail() error {
	m := u.pickMessage()
	uids, err := u.imap.Search("TEXT " + m.name)
	if err != nil {
		return err
	}
	if !slices.Contains(uids, m.uid) {
		return fmt.Errorf("a search for %q finds the UIDs %v, but not %d", m.name, uids, m.uid)
	}
	return nil
}

func (u *user) awaitNews() error {
	return u.imap.Idle(time.Second)
}

// expungeOldMail verifies and expunges all but the newest messages.
func (u *user) expungeOldMail() error {
	all, err := u.listMail()
	if err != nil || len(all) <= u.keeps {
		return err
	}
	old := all[:len(all)-u.keeps]
	var uids []string
	for _, m := range old {
		uids = append(uids, fmt.Sprint(m.uid))
		if !u.ledger[m.name] {
			continue // an earlier EXPUNGE may still remove it
		}
		err = u.verifyMessage(m)
		if err != nil {
			return err
		}
	}
	set := strings.Join(uids, ",")
	_, err = u.imap.Do("UID STORE " + set + ` +FLAGS.SILENT (\Deleted)`)
	if err != nil {
		return err
	}
	u.listed = slices.DeleteFunc(u.listed, func(m message) bool { return slices.Contains(old, m) })
	err = u.imap.Expunge(set)
	for _, m := range old {
		if err != nil {
			u.ledger[m.name] = false
		} else {
			delete(u.ledger, m.name)
		}
	}
	return err
}

// verifyMessage checks that a message has the bytes that were sent.
func (u *user) verifyMessage(m message) error {
	items, err := u.imap.Fetch(fmt.Sprint(m.uid), "BODY.PEEK[]", "")
	if err != nil {
		return err
	}
	i := slices.IndexFunc(items, func(item client.Fetched) bool { return item.UID == m.uid && item.Data != nil })
	if i < 0 {
		return fmt.Errorf("the acknowledged message %q with UID %d is lost", m.name, m.uid)
	}
	name, difference := client.Judge(items[i].Data, true)
	if name != m.name {
		return fmt.Errorf("UID %d is the message %q, but was %q", m.uid, name, m.name)
	}
	if difference != "" {
		return fmt.Errorf("the message %q is damaged: %s", m.name, difference)
	}
	return nil
}

// verifyAllMail checks every byte of the INBOX.
func (u *user) verifyAllMail() error {
	err := u.openIMAP()
	if err != nil {
		return err
	}
	for _, m := range u.listed {
		err = u.verifyMessage(m)
		if err != nil {
			return err
		}
	}
	return nil
}

// verifySent checks that mail for the outside is delivered or returned (P10). A message can be
// returned because the run moves the clocks beyond its lifetime.
func (u *user) verifySent() error {
	u.sent = slices.DeleteFunc(u.sent, u.test.wasRelayed)
	if len(u.sent) == 0 {
		return nil
	}
	err := u.openIMAP()
	if err != nil {
		return err
	}
	for _, name := range u.sent {
		bounces, err := u.imap.Search(`TEXT "Action: failed" TEXT ` + name)
		if err != nil {
			return err
		}
		if len(bounces) == 0 {
			return fmt.Errorf("%w: %s", errNotArrived, name)
		}
	}
	u.test.mu.Lock()
	defer u.test.mu.Unlock()
	u.test.result.Returned += len(u.sent)
	u.sent = nil
	return nil
}
