package imapwire

// NotifyFilter says which mailboxes a group of events is about (RFC 5465
// section 6).
type NotifyFilter uint8

// The filters.
const (
	NotifySelected NotifyFilter = iota + 1
	NotifySelectedDelayed
	NotifyInboxes
	NotifyPersonal
	NotifySubscribed
	NotifySubtree
	NotifyMailboxes
	// NotifySubtreeOne is a mailbox with those right below it. Only a search
	// has it (RFC 7377 section 2.2).
	NotifySubtreeOne
)

// NotifyEvents are kinds of events (RFC 5465 section 5).
type NotifyEvents uint8

// The kinds. Either of MessageNew and MessageExpunge turns on both.
const (
	NotifyMessages NotifyEvents = 1 << iota // MessageNew and MessageExpunge
	NotifyFlags                             // FlagChange
	NotifyName                              // MailboxName
	NotifySubscription
	NotifyMetadata // MailboxMetadataChange
	NotifyServerMetadata
)

// NotifyMessageEvents are the events that are about messages.
const NotifyMessageEvents = NotifyMessages | NotifyFlags

// NotifyGroup lists the events to report for some mailboxes. NONE has no events.
type NotifyGroup struct {
	Filter    NotifyFilter
	Mailboxes []string // of NotifySubtree and NotifyMailboxes
	Events    NotifyEvents
	// Atts lists the fetch items to send for new messages; nil when not given.
	Atts []FetchAtt
}

// Notify holds the arguments of NOTIFY. Without groups it is NOTIFY NONE.
type Notify struct {
	Status bool
	Groups []NotifyGroup
	// Unknown is set if the command names an unsupported event.
	Unknown bool
}

const (
	maxNotifyGroups = 100
	maxNotifyNames  = 1000
	maxNotifyEvents = 50
)

// Notify reads the arguments of NOTIFY (RFC 5465 section 8).
func (s *Scanner) Notify() (n Notify) {
	s.SP()
	switch s.Word() {
	case "NONE":
		return n
	case "SET":
	default:
		s.Fail("expected SET or NONE")
		return n
	}
	s.SP()
	if s.PeekWord() == "STATUS" {
		s.Atom()
		s.SP()
		n.Status = true
	}
	names, selected := 0, false
	for s.ok() {
		g := s.readNotifyGroup(&n)
		names += len(g.Mailboxes)
		if names > maxNotifyNames || len(n.Groups) >= maxNotifyGroups {
			s.Fail("too many mailboxes or event groups")
		}
		if g.Filter <= NotifySelectedDelayed {
			if selected {
				s.Fail("the selected mailbox is given twice") // section 6.1
			}
			selected = true
		}
		n.Groups = append(n.Groups, g)
		if !s.Peek(' ') {
			break
		}
		s.SP()
		if s.AtEnd() {
			break
		}
	}
	return n
}

var notifyFilters = map[string]NotifyFilter{
	"SELECTED": NotifySelected, "SELECTED-DELAYED": NotifySelectedDelayed, "INBOXES": NotifyInboxes, "PERSONAL": NotifyPersonal,
	"SUBSCRIBED": NotifySubscribed, "SUBTREE": NotifySubtree, "MAILBOXES": NotifyMailboxes,
}

func (s *Scanner) readNotifyGroup(n *Notify) (g NotifyGroup) {
	s.openList()
	g.Filter = notifyFilters[s.Word()]
	switch g.Filter {
	case 0:
		s.Fail("unknown mailbox filter")
	case NotifySubtree, NotifyMailboxes:
		g.Mailboxes = s.readMailboxes()
	}
	s.SP()
	if s.Peek('(') {
		s.readNotifyEvents(n, &g)
	} else if s.Word() != "NONE" {
		s.Fail("expected events or NONE")
	}
	s.closeList()
	return g
}

// readMailboxes reads a mailbox or a list of them, after a space (RFC 5465 section
// 8).
func (s *Scanner) readMailboxes() (names []string) {
	s.SP()
	if !s.Peek('(') {
		return []string{s.Mailbox()}
	}
	s.List(func() {
		names = append(names, s.Mailbox())
		if len(names) > maxNotifyNames {
			s.Fail("too many mailboxes")
		}
	})
	if len(names) == 0 {
		s.Fail("expected mailboxes")
	}
	return names
}

// readNotifyEvents reads the events of a group. RFC 5465 section 5 requires MessageNew
// and MessageExpunge together, and both with FlagChange, but clients send each alone.
func (s *Scanner) readNotifyEvents(n *Notify, g *NotifyGroup) {
	var unknown bool
	count := 0
	s.List(func() {
		count++
		if count > maxNotifyEvents {
			s.Fail("too many events")
		}
		switch s.Word() {
		case "MESSAGENEW":
			g.Events |= NotifyMessages
			g.Atts = s.readNewMessageItems()
		case "MESSAGEEXPUNGE":
			g.Events |= NotifyMessages
		case "FLAGCHANGE":
			g.Events |= NotifyFlags
		case "MAILBOXNAME":
			g.Events |= NotifyName
		case "SUBSCRIPTIONCHANGE":
			g.Events |= NotifySubscription
		case "MAILBOXMETADATACHANGE":
			g.Events |= NotifyMetadata
		case "SERVERMETADATACHANGE":
			g.Events |= NotifyServerMetadata
		default:
			unknown = true
		}
	})
	if count == 0 {
		s.Fail("expected events")
	}
	selected := g.Filter == NotifySelected || g.Filter == NotifySelectedDelayed
	switch {
	case selected && g.Events&^NotifyMessageEvents != 0:
		s.Fail("only message events apply to the selected mailbox") // section 6.1
	case !selected && g.Atts != nil:
		s.Fail("fetch items are for the selected mailbox") // section 8
	}
	n.Unknown = n.Unknown || unknown
}

// readNewMessageItems reads the optional fetch items for new messages. RFC 5465 section 8 puts a
// space before them in NOTIFY; after UPDATE, only its example has one.
func (s *Scanner) readNewMessageItems() []FetchAtt {
	at := s.pos
	s.Take(' ')
	if !s.Peek('(') {
		if s.ok() {
			s.pos = at
		}
		return nil
	}
	f := Fetch{}
	s.List(func() { f.readItem(s) })
	if len(f.Atts) == 0 {
		s.Fail("expected fetch items")
	}
	return f.Atts
}
