package importjob

import (
	"slices"
	"time"

	"altmail.se/altmail/mailstore"
)

// recordName names the account's record.
const recordName = "import"

// State says whether an import has ended. It is empty if the account has had none. The values are stored.
type State string

// The states of an import.
const (
	Running  State = "running" // it may be waiting for its turn, or for its next attempt
	Paused   State = "paused"  // until the account can take mail again
	Finished State = "finished"
	Failed   State = "failed"
	Canceled State = "canceled"
)

// Status describes an account's latest import. It holds no password, and no text from the old server.
// The JSON is frozen.
type Status struct {
	State  State  `json:"state,omitempty"`
	Reason Reason `json:"reason,omitempty"`
	// Server is the host and port of the old server, and User the login name there.
	Server  string    `json:"server,omitempty"`
	User    string    `json:"user,omitempty"`
	Started time.Time `json:"started,omitzero"`
	Ended   time.Time `json:"ended,omitzero"`
	Counts
}

// Counts are the progress of an import.
type Counts struct {
	// Total counts the messages at the source, and Done those among them that need no more work.
	Total int `json:"total,omitempty"`
	Done  int `json:"done,omitempty"`
	// Copied counts the messages that this import has stored, and Bytes is their size.
	Copied int    `json:"copied,omitempty"`
	Bytes  uint64 `json:"bytes,omitempty"`
	// LeftOut counts the messages and folders that could not be copied.
	LeftOut int `json:"left_out,omitempty"`
}

// CountKnown returns how many messages needed no copy, because the account has or had them.
func (c Counts) CountKnown() int { return max(0, c.Done-c.Copied) }

// IsActive reports whether the import has begun and not ended. Only then is the password stored.
func (s Status) IsActive() bool { return s.State == Running || s.State == Paused }

// record holds all that an account keeps about its imports. The JSON is frozen.
type record struct {
	Status
	// Work is zero unless the import is active.
	Work work `json:"work,omitzero"`
	// Run is the random id of the latest import.
	Run string `json:"run,omitempty"`
	// OwesNotice means that the user has yet to be mailed the Status.
	OwesNotice bool `json:"owes_notice,omitempty"`
	// Starts are the times at which the user began imports, within a day before the latest.
	Starts []time.Time `json:"starts,omitempty"`
	// Sources says what has been copied from where. The latest comes first.
	Sources []source `json:"sources,omitempty"`
	// Incarnation is that of the cluster at the start. A restore or a recovery changes it.
	Incarnation string `json:"incarnation,omitempty"`
	// DebtEnds is when the account will have paid for the saves and scans of all its imports.
	DebtEnds time.Time `json:"debt_ends,omitzero"`
	Findings findings  `json:"findings,omitzero"`
}

// work is the part of a record that is erased when the import ends.
type work struct {
	Password   string `json:"password,omitempty"`
	ByOperator bool   `json:"by_operator,omitempty"`
	// Turn is the random id of the only turn that may change the record.
	Turn string `json:"turn,omitempty"`
	// Attempts counts the turns that have begun since the last progress.
	Attempts  int       `json:"attempts,omitempty"`
	NotBefore time.Time `json:"not_before,omitzero"`
	// LoggedIn means that the old server has once accepted the password.
	LoggedIn bool `json:"logged_in,omitempty"`
	// Received counts the bytes that the old server has sent.
	Received uint64    `json:"received,omitempty"`
	PausedAt time.Time `json:"paused_at,omitzero"`
	// Need is the size in bytes of the message that did not fit into the account.
	Need uint64 `json:"need,omitempty"`
	// WasFull means that the account has been full, which the user is mailed only once.
	WasFull bool `json:"was_full,omitempty"`
	// Credential identifies the password that the account here had at the start.
	Credential string `json:"credential,omitempty"`
	// Repeats counts the turns that were added to look for moved messages.
	Repeats int `json:"repeats,omitempty"`
}

// endImport gives the import its last state, and erases the password.
func (r *record) endImport(state State, why Reason, now time.Time) {
	r.State = state
	r.Reason = why
	r.Ended = now
	r.Work = work{}
	r.OwesNotice = state == Failed || why == ReasonNewPassword
}

// pauseImport makes the import wait until the account can take mail.
func (r *record) pauseImport(why Reason, now time.Time) {
	if r.State != Paused {
		r.Work.PausedAt = now
	}
	r.State = Paused
	r.Reason = why
	r.Work.Turn = ""
	if why == ReasonFull && !r.Work.WasFull {
		r.Work.WasFull = true
		r.OwesNotice = true
	}
}

// source is what has been copied from one account on another server.
type source struct {
	// Key is a hash of the host and the login name.
	Key string `json:"key"`
	// Salt is random. It is the name of the source in the origins of the copies.
	Salt string `json:"salt"`
	// Numbered is the last folder.Number that was given out.
	Numbered uint16 `json:"numbered,omitempty"`
	// Folders has a hash of each folder's name on the wire as its key.
	Folders map[string]folder `json:"folders,omitempty"`
}

// folder is what has been copied from one mailbox of a source, while its UIDs stay valid.
type folder struct {
	Number      uint16 `json:"n"`
	UIDValidity uint32 `json:"validity,omitempty"`
	// Target is the mailbox that gets the copies, or 0 until that is chosen.
	Target mailstore.MailboxID `json:"target,omitempty"`
	// Done has the first and last UID of each range that needs no more work, in ascending order.
	Done [][2]uint32 `json:"done,omitempty"`
	// LastDate is the date of the last message in Done, in Unix seconds, or 0.
	LastDate int64 `json:"date,omitempty"`
}

// deriveOrigin returns the origin that the copy of a message carries.
func (f folder) deriveOrigin(uid uint32) mailstore.Origin {
	return mailstore.Origin(f.Number)<<32 | mailstore.Origin(uid)
}

func (f folder) isDone(uid uint32) bool {
	_, found := slices.BinarySearchFunc(f.Done, uid, func(r [2]uint32, uid uint32) int {
		switch {
		case r[1] < uid:
			return -1
		case r[0] > uid:
			return 1
		}
		return 0
	})
	return found
}

const (
	// maxSources is the number of sources that an account remembers.
	maxSources = 10
	// maxFolders bounds the mailboxes of a source.
	maxFolders = 2000
	// folderBytes and rangeBytes bound the JSON of a folder without ranges, and of a range.
	folderBytes = 120
	rangeBytes  = 24
	// keptRanges is how many ranges each folder keeps if the record is too large.
	keptRanges     = 2
	maxSourceBytes = maxFolders * (folderBytes + keptRanges*rangeBytes)
)

// measureSources returns a bound on the JSON of all folders, in bytes.
func (r *record) measureSources() (size int) {
	for _, s := range r.Sources {
		for _, f := range s.Folders {
			size += folderBytes + len(f.Done)*rangeBytes
		}
	}
	return size
}

// trimSources keeps the record within its limit. What it forgets is still recognized while the
// account has it.
func (r *record) trimSources() {
	for len(r.Sources) > maxSources || (len(r.Sources) > 1 && r.measureSources() > maxSourceBytes) {
		r.Sources = r.Sources[:len(r.Sources)-1]
	}
	if r.measureSources() <= maxSourceBytes {
		return
	}
	for key, f := range r.Sources[0].Folders {
		if len(f.Done) > keptRanges {
			f.Done = f.Done[:keptRanges]
			f.LastDate = 0
			r.Sources[0].Folders[key] = f
		}
	}
}
