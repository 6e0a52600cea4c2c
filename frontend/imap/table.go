package imap

import (
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore/lookup"
)

// command is one row of the table of commands. An extension that brings a
// command adds a row and nothing else here.
type command struct {
	run    func(*call) error
	states state
	// noArgs is set for commands that have no arguments.
	noArgs bool
	// writes is set for commands that change the selected mailbox: they are
	// refused when it was opened with EXAMINE.
	writes bool
	// proposes is set for commands that can make a log entry without asking the pacer for a piece.
	proposes bool
	// sequence is set for commands during which no message may be expunged
	// from the client's view, unless they are UID commands.
	sequence bool
	uid      bool
	// numbers is set for commands that name or return messages by their
	// sequence numbers: those that have a UID twin.
	numbers bool
	// quiet suppresses updates after commands that leave no mailbox selected or have
	// just sent its whole state.
	quiet bool
	// apart is set for one-time commands that need a deep stack before a long idle
	// period. See runOnNewGoroutine.
	apart bool
	// pipelined is set for commands that may start while earlier ones are deferred. fetches
	// is set for FETCH.
	pipelined, fetches bool
	// syncs is set for commands that usually take a read index, which the commands behind
	// them can share.
	syncs bool
	// literal decides about literals; nil takes them under the usual limits.
	literal func(*clientSession, *imapwire.Frame, *imapwire.Literal) error
}

var commands map[string]*command

func init() {
	commands = map[string]*command{
		// RFC 9051 section 6.1
		"CAPABILITY": {run: cmdCapability, states: anyState, noArgs: true},
		"NOOP":       {run: cmdNoop, states: anyState, noArgs: true},
		"LOGOUT":     {run: cmdLogout, states: anyState, noArgs: true, quiet: true},
		"ID":         {run: cmdID, states: anyState}, // RFC 2971
		// 6.2
		"STARTTLS":       {run: cmdStartTLS, states: notAuthenticated, noArgs: true},
		"AUTHENTICATE":   {run: cmdAuthenticate, states: notAuthenticated, apart: true},
		"LOGIN":          {run: cmdLogin, states: notAuthenticated, apart: true},
		"UNAUTHENTICATE": {run: cmdUnauthenticate, states: loggedIn, noArgs: true, quiet: true}, // RFC 8437
		// 6.3
		"ENABLE":      {run: cmdEnable, states: loggedIn},
		"SELECT":      {run: cmdSelect, states: loggedIn, quiet: true, apart: true, syncs: true},
		"EXAMINE":     {run: cmdExamine, states: loggedIn, quiet: true, apart: true, syncs: true},
		"CREATE":      {run: cmdCreate, states: loggedIn, proposes: true, pipelined: true},
		"DELETE":      {run: cmdDelete, states: loggedIn, proposes: true},
		"RENAME":      {run: cmdRename, states: loggedIn, proposes: true},
		"SUBSCRIBE":   {run: cmdSubscribe, states: loggedIn, proposes: true, pipelined: true},
		"UNSUBSCRIBE": {run: cmdUnsubscribe, states: loggedIn, proposes: true, pipelined: true},
		"LIST":        {run: cmdList, states: loggedIn, syncs: true},
		"LSUB":        {run: cmdLsub, states: loggedIn, syncs: true}, // RFC 3501 section 6.3.9
		"COMPRESS":    {run: cmdCompress, states: loggedIn},          // RFC 4978
		"NAMESPACE":   {run: cmdNamespace, states: loggedIn, noArgs: true},
		"STATUS":      {run: cmdStatus, states: loggedIn, syncs: true},
		"APPEND":      {run: cmdAppend, states: loggedIn, proposes: true, literal: appendLiteral, pipelined: true},
		"IDLE":        {run: cmdIdle, states: loggedIn, noArgs: true},
		"NOTIFY":      {run: cmdNotify, states: loggedIn},                                 // RFC 5465
		"ESEARCH":     {run: cmdMultiSearch, states: loggedIn, sequence: true, uid: true}, // RFC 7377
		// RFC 5464
		"GETMETADATA": {run: cmdGetMetadata, states: loggedIn, syncs: true},
		"SETMETADATA": {run: cmdSetMetadata, states: loggedIn, proposes: true, literal: metadataLiteral},
		// RFC 4314
		"SETACL":     {run: cmdSetACL, states: loggedIn, proposes: true},
		"DELETEACL":  {run: cmdDeleteACL, states: loggedIn, proposes: true},
		"GETACL":     {run: cmdGetACL, states: loggedIn, syncs: true},
		"LISTRIGHTS": {run: cmdListRights, states: loggedIn, syncs: true},
		"MYRIGHTS":   {run: cmdMyRights, states: loggedIn, syncs: true},
		// RFC 9208
		"GETQUOTA":     {run: cmdGetQuota, states: loggedIn, syncs: true},
		"GETQUOTAROOT": {run: cmdGetQuotaRoot, states: loggedIn, syncs: true},
		"SETQUOTA":     {run: cmdSetQuota, states: loggedIn},
		// 6.4
		"CHECK":        {run: cmdNoop, states: selected, noArgs: true}, // RFC 3501 section 6.4.1
		"CLOSE":        {run: cmdClose, states: selected, noArgs: true, quiet: true, syncs: true},
		"UNSELECT":     {run: cmdUnselect, states: selected, noArgs: true, quiet: true},
		"EXPUNGE":      {run: cmdExpunge, states: selected, noArgs: true, writes: true, syncs: true},
		"SEARCH":       {run: cmdSearch, states: selected, sequence: true},
		"CANCELUPDATE": {run: cmdCancelUpdate, states: selected},         // RFC 5267
		"SORT":         {run: cmdSort, states: selected, sequence: true}, // RFC 5256
		"THREAD":       {run: cmdThread, states: selected, sequence: true},
		"UID SORT":     {run: cmdSort, states: selected, sequence: true, uid: true},
		"UID THREAD":   {run: cmdThread, states: selected, sequence: true, uid: true},
		"FETCH":        {run: cmdFetch, states: selected, sequence: true, pipelined: true, fetches: true},
		"STORE":        {run: cmdStore, states: selected, sequence: true, writes: true, pipelined: true},
		"COPY":         {run: cmdCopy, states: selected, pipelined: true},
		"MOVE":         {run: cmdMove, states: selected, writes: true, pipelined: true},
		"UID SEARCH":   {run: cmdSearch, states: selected, sequence: true, uid: true},
		"UID FETCH":    {run: cmdFetch, states: selected, sequence: true, uid: true, pipelined: true, fetches: true},
		"UID STORE":    {run: cmdStore, states: selected, sequence: true, writes: true, uid: true, pipelined: true},
		"UID COPY":     {run: cmdCopy, states: selected, uid: true, pipelined: true},
		"UID MOVE":     {run: cmdMove, states: selected, writes: true, uid: true, pipelined: true},
		"UID EXPUNGE":  {run: cmdUIDExpunge, states: selected, writes: true, uid: true, pipelined: true}, // RFC 4315
		// RFC 8508
		"REPLACE": {run: cmdReplace, states: selected, proposes: true, writes: true, literal: replaceLiteral},
		"UID REPLACE": {
			run: cmdReplace, states: selected, proposes: true, writes: true, uid: true, literal: replaceLiteral,
		},
	}
	for name, c := range commands {
		// EXPUNGE has no arguments, and UID EXPUNGE is something else.
		c.numbers = !c.noArgs && commands["UID "+name] != nil
	}
}

// findCommand looks up a command and checks that it is allowed now, before any argument is
// parsed.
func (s *clientSession) findCommand(name string) (*command, error) {
	// The request to disconnect may not have reached this node, and is not for other users. A closed
	// account's mail is no longer served (H2).
	if s.account != nil && isClosed(s.account) {
		return nil, errKicked
	}
	if s.box != nil && s.isShared(s.box.owner) && isClosed(s.box.owner) {
		return nil, errBoxGone
	}
	c, ok := commands[name]
	switch {
	case !ok:
		return nil, &imapwire.SyntaxError{Text: "Unknown command"}
	case c.states&s.state() == 0:
		switch {
		case s.account == nil:
			return nil, bad("Log in first")
		case c.states == selected:
			return nil, bad("No mailbox is selected")
		}
		return nil, bad("Already logged in")
	case c.numbers && s.uidonly:
		return nil, errUIDRequired
	case c.writes && s.box.readOnly:
		return nil, no(codeReadOnly, "Mailbox is open read-only")
	}
	return c, nil
}

// isClosed reports whether an account is closed and not yet erased. If the directory cannot be
// read, that is left to the command to find.
func isClosed(a *lookup.Account) bool {
	step, err := a.ReadStep()
	return err == nil && step == lookup.StepClosed
}
