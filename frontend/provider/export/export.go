// Package export writes all that the cluster stores about an account: the user's download, and the
// operator's export, which can be limited to days or to metadata.
package export

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"time"
	"unicode/utf8"

	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/importjob"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// dataFiles lists the JSON files that describe an account (GDPR Art. 15 and 20). Each function
// returns a value for encoding/json, a jsonList, or nil if the limit leaves the file out. Fields
// are only ever added.
var dataFiles = []struct {
	name string
	read func(*Exporter, context.Context, *lookup.Account, Limit) (any, error)
}{
	{"account.json", (*Exporter).exportFacts},
	{"terms.json", (*Exporter).exportTerms},
	{"logins.json", (*Exporter).exportAccess},
	{"addresses.json", (*Exporter).exportAddresses},
	{"shares.json", (*Exporter).exportShares},
	{"scripts.json", (*Exporter).exportScripts},
	{"deleted.json", (*Exporter).exportDeleted},
	{"outgoing.json", (*Exporter).exportOutgoing},
	{"trace.json", (*Exporter).exportTrace},
	{"audit.json", (*Exporter).exportAudit},
}

// A jsonList is written as an array, one element at a time. It must hold no view while it
// calls add, which waits for the reader of the export.
type jsonList func(add func(any) error) error

// object is a JSON object.
type object = map[string]any

func writeJSON(w io.Writer, value any) error {
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	list, ok := value.(jsonList)
	if !ok {
		return enc.Encode(value)
	}
	if _, err := io.WriteString(w, "[\n"); err != nil {
		return err
	}
	comma := ""
	err := list(func(element any) error {
		if _, err := io.WriteString(w, comma); err != nil {
			return err
		}
		comma = ","
		return enc.Encode(element)
	})
	if err != nil {
		return err
	}
	_, err = io.WriteString(w, "]\n")
	return err
}

func (s *Exporter) exportFacts(_ context.Context, a *lookup.Account, limit Limit) (any, error) {
	info, err := s.Lookup.AccountByID(a.ID())
	if err != nil {
		return nil, err
	}
	quota, err := a.Quota()
	if err != nil {
		return nil, err
	}
	undelete, err := a.ReadUndelete()
	if err != nil {
		return nil, err
	}
	sending, err := a.Sending(time.Now())
	if err != nil {
		return nil, err
	}
	mask, err := s.Lookup.Mask(a)
	if err != nil {
		return nil, err
	}
	subscriptions, err := a.Subscriptions()
	if err != nil {
		return nil, err
	}
	annotations, err := exportAnnotations(a, 0, limit)
	if err != nil {
		return nil, err
	}
	lastImport, err := importjob.ReadStatus(a)
	if err != nil {
		return nil, err
	}
	preferences, err := a.ReadPreferences()
	if err != nil {
		return nil, err
	}
	folders, err := s.Mailboxes.DescribeFolders(a)
	if err != nil {
		return nil, err
	}
	sent := object{"delay_seconds": sending.Delay / time.Second, "frozen": sending.Frozen.String()}
	facts := object{
		"id":                  a.ID().String(),
		"address":             a.Address(),
		"status":              info.Status.String(),
		"locked":              info.Locked,
		"quota_bytes":         quota.LimitBytes,
		"quota_messages":      quota.LimitMessages,
		"undelete_seconds":    undelete.Keep / time.Second,
		"masked_capabilities": mask,
		"subscriptions":       subscriptions,
		"annotations":         annotations,
		"import":              lastImport,
		"preferences":         preferences,
		"folders": object{
			"expire_trash_seconds": folders.Trash.After / time.Second,
			"expire_junk_seconds":  folders.Junk.After / time.Second,
			"junk_in_inbox":        folders.JunkInInbox,
			"training_off":         folders.TrainingOff,
		},
		"sending": sent,
	}
	claims, _, err := lookup.ReadAccountRecord[lookup.DomainClaims](a, lookup.RecordDomainClaims)
	if err != nil {
		return nil, err
	}
	if len(claims) > 0 && !limit.IsSet() { // a claim has dates, which a limit would have to cover
		facts["domains"] = claims
	}
	if !limit.hasDays() {
		facts["used_bytes"] = quota.UsedBytes
		facts["used_messages"] = quota.UsedMessages
		sent["recipients_today"] = sending.Recipients
	}
	return facts, nil
}

func (s *Exporter) exportTerms(_ context.Context, a *lookup.Account, limit Limit) (any, error) {
	st, err := s.Terms.DescribeStanding(a)
	if err != nil {
		return nil, err
	}
	out := object{
		"plan":       st.Plan,
		"customer":   st.Customer,
		"renews":     st.Renews,
		"step":       st.Step,
		"closed_by":  st.ClosedBy,
		"aliases":    st.Aliases,
		"forwarding": st.Forwarding,
		"redirects":  st.Redirects,
	}
	if !st.PaidUntil.IsZero() {
		out["paid_until"] = st.PaidUntil.Format(time.DateOnly)
	}
	// The payments have dates, which a limit would have to cover.
	if !limit.IsSet() {
		out["stripe"], err = billing.DescribeLedger(a)
	}
	return out, err
}

func (s *Exporter) exportTrace(ctx context.Context, a *lookup.Account, limit Limit) (any, error) {
	keep := s.Commit.TraceFor()
	if keep == 0 {
		return []provision.TraceEvent{}, nil
	}
	if err := s.Trace.Flush(ctx, false); err != nil {
		return nil, err
	}
	return jsonList(func(add func(any) error) error {
		return trace.ScanAccount(ctx, s.Lookup, a, keep, limit.filterEvents(add))
	}), nil
}

func (s *Exporter) exportAccess(_ context.Context, a *lookup.Account, limit Limit) (any, error) {
	return s.Access.DescribeAccess(a, limit.IncludesTime)
}

// exportAnnotations returns annotations (RFC 5464) by name. A value that is not UTF-8 is given
// in base64. With a limit the result is nil.
func exportAnnotations(a *lookup.Account, box mailstore.MailboxID, limit Limit) (object, error) {
	if limit.IsSet() {
		return nil, nil
	}
	all, err := a.Metadata(box)
	if err != nil {
		return nil, err
	}
	out := object{}
	for _, m := range all {
		out[m.Name] = string(m.Value)
		if !utf8.Valid(m.Value) {
			out[m.Name] = object{"base64": m.Value}
		}
	}
	return out, nil
}

func (s *Exporter) exportAddresses(ctx context.Context, a *lookup.Account, limit Limit) (any, error) {
	info, err := s.Lookup.AccountByID(a.ID())
	if err != nil {
		return nil, err
	}
	aliases, err := s.Addresses.DescribeAliases(ctx, info)
	if err != nil {
		return nil, err
	}
	return jsonList(func(add func(any) error) error {
		for _, x := range aliases {
			ids, err := a.Senders(x.Address)
			if err != nil {
				return err
			}
			senders := []string{}
			err = s.forEachAccount(ctx, ids, func(sender *lookup.Account) error {
				senders = append(senders, sender.Address())
				return nil
			})
			if err != nil {
				return err
			}
			if limit.IsSet() {
				x.Note = ""
			}
			err = add(object{
				"address":  x.Address,
				"note":     x.Note,
				"off":      x.Off,
				"forwards": append([]string{}, x.Forward...),
				"senders":  senders,
			})
			if err != nil {
				return err
			}
		}
		return nil
	}), nil
}

// forEachAccount calls fn for those of the accounts that are not closed.
func (s *Exporter) forEachAccount(ctx context.Context, ids []mailstore.AccountID, fn func(*lookup.Account) error) error {
	for _, id := range ids {
		a, err := s.Lookup.Open(ctx, id)
		if errors.Is(err, mailstore.ErrNoAccount) {
			continue
		}
		if err != nil {
			return err
		}
		if err := fn(a); err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
			return err
		}
	}
	return nil
}

// specialUses names the bits of mailstore.Mailbox.SpecialUse, the lowest first.
var specialUses = []string{`\All`, `\Archive`, `\Drafts`, `\Flagged`, `\Junk`, `\Sent`, `\Trash`}

// addMailboxes calls add for each mailbox of the inventory. One that was deleted since has no annotations.
func (x *exporter) addMailboxes(add func(any) error) error {
	for _, m := range x.Mailboxes {
		annotations, err := exportAnnotations(x.a, m.ID, x.limit)
		if err != nil && !errors.Is(err, mailstore.ErrNoMailbox) {
			return err
		}
		box := object{
			"name":         m.Name,
			"uid_validity": m.UIDValidity,
			"subscribed":   m.Subscribed,
			"special_use":  listSpecialUses(m.SpecialUse),
			"annotations":  annotations,
		}
		if !x.limit.hasDays() {
			box["messages"] = m.Exists
			box["bytes"] = m.Size
		}
		if err := add(box); err != nil {
			return err
		}
	}
	return nil
}

// listSpecialUses returns the names of a mailbox's special uses. The result is never nil, so that
// JSON shows a list.
func listSpecialUses(use mailstore.SpecialUse) []string {
	names := []string{}
	for bit, name := range specialUses {
		if use&(1<<bit) != 0 {
			names = append(names, name)
		}
	}
	return names
}

// exportShares lists the mailboxes that the account shares, and those of others that its user
// may see.
func (s *Exporter) exportShares(ctx context.Context, a *lookup.Account, _ Limit) (any, error) {
	users, err := s.Lookup.SharesOf(a.ID())
	if err != nil {
		return nil, err
	}
	owners, err := s.Lookup.SharedWith(a.ID())
	if err != nil {
		return nil, err
	}
	return jsonList(func(add func(any) error) error {
		addGiven := func(user *lookup.Account) error { return addShares(add, a, user, a) }
		addReceived := func(owner *lookup.Account) error { return addShares(add, owner, a, a) }
		if err := s.forEachAccount(ctx, users, addGiven); err != nil {
			return err
		}
		return s.forEachAccount(ctx, owners, addReceived)
	}), nil
}

// addShares calls add for each mailbox that owner shares with user, and that viewer, who is one of
// the two, may know of.
func addShares(add func(any) error, owner, user, viewer *lookup.Account) error {
	boxes, err := owner.As(user.ID()).Granted()
	if err != nil {
		return err
	}
	for _, m := range boxes {
		if viewer != owner && !m.Rights.Has(mailstore.RightLookup) {
			continue
		}
		err := add(object{
			"owner":   owner.Address(),
			"mailbox": m.Name,
			"user":    user.Address(),
			"rights":  lookup.FormatRights(m.Rights),
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// exportScripts lists every stored version of the Sieve scripts.
func (s *Exporter) exportScripts(_ context.Context, a *lookup.Account, limit Limit) (any, error) {
	if limit.IsSet() {
		return nil, nil
	}
	v := a.Read()
	defer v.Close()
	scripts, err := v.Scripts()
	if err != nil {
		return nil, err
	}
	out := []object{}
	for _, script := range scripts {
		for i, version := range script.Versions {
			text, err := v.Script(script.Name, version.Number)
			if err != nil {
				return nil, err
			}
			out = append(out, object{
				"name":    script.Name,
				"version": version.Number,
				"time":    version.Time.UTC(),
				"active":  script.Active && i == len(script.Versions)-1,
				"text":    string(text),
			})
		}
	}
	return out, nil
}

func (s *Exporter) exportDeleted(ctx context.Context, a *lookup.Account, limit Limit) (any, error) {
	if limit.hasDays() {
		return nil, nil
	}
	deleted, err := s.Mailboxes.ListDeleted(ctx, a)
	return append([]provision.DeletedMailbox{}, deleted.Mailboxes...), err
}

// exportOutgoing lists the queued and the finished mail to the outside.
func (s *Exporter) exportOutgoing(ctx context.Context, a *lookup.Account, limit Limit) (any, error) {
	return jsonList(func(add func(any) error) error {
		return s.Lookup.Queue(ctx, lookup.QueueFilter{Account: a.ID(), History: true}, func(e *lookup.Entry) error {
			created := time.UnixMilli(int64(e.Created)).UTC()
			if !limit.IncludesTime(created) {
				return nil
			}
			var recipients []object
			for i, to := range e.To {
				recipient := object{"address": to.Address, "status": e.Status[i].String()}
				if !limit.metadataOnly { // a reply can quote the message
					recipient["reply"] = e.Replies[i]
				}
				recipients = append(recipients, recipient)
			}
			return add(object{
				"id":         e.ID.String(),
				"created":    created,
				"from":       e.From,
				"forwarded":  e.Forwarded,
				"size":       e.Size,
				"done":       e.Done,
				"held":       e.Hold.String(),
				"tries":      e.Attempts,
				"recipients": recipients,
			})
		})
	}), nil
}

// exportAudit lists the audit records about the account. It selects them by id, because an
// address may have had another owner, and does not name the operators.
func (s *Exporter) exportAudit(ctx context.Context, a *lookup.Account, limit Limit) (any, error) {
	return jsonList(func(add func(any) error) error {
		var after uint64
		for {
			page, last, err := s.readAuditPage(ctx, a.ID(), after, limit)
			if err != nil {
				return err
			}
			for _, record := range page {
				if err := add(record); err != nil {
					return err
				}
			}
			if len(page) < auditPageSize {
				return nil
			}
			after = last
		}
	}), nil
}

// auditPageSize is how many audit records an export holds in memory.
const auditPageSize = 1000

// readAuditPage returns an account's audit records that follow the number after, and the number of
// the last record that it has read.
func (s *Exporter) readAuditPage(
	ctx context.Context, account mailstore.AccountID, after uint64, limit Limit,
) (page []object, last uint64, err error) {
	err = s.Audit.List(ctx, after, func(r *audit.Record) bool {
		last = r.Seq
		if r.Account == account && limit.IncludesTime(r.Time) && !provision.IsWithheld(limit.withholding, r) {
			page = append(page, object{
				"time":    r.Time.UTC(),
				"verb":    r.Verb,
				"object":  r.Object,
				"outcome": r.Outcome,
				"detail":  r.Detail,
			})
		}
		return len(page) < auditPageSize
	})
	if err != nil {
		return nil, 0, err
	}
	return page, last, nil
}
