package export

// This file adds what a preservation has kept to the operator's export.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"time"

	"altmail.se/altmail/frontend/migrate/mbox"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// PreservationFile is the first file of an export that belongs to a preservation.
const PreservationFile = "preserved/preservation.json"

// writePreserved writes the files below preserved/, if the account is preserved. It comes after all other
// mail, so it has each message that was deleted during the export.
func (s *Exporter) writePreserved(ctx context.Context, x *exporter) error {
	t, err := x.a.ReadTerms()
	if err != nil {
		return err
	}
	if !t.IsPreserved() {
		return nil
	}
	// Mail of a deleted mailbox, or whose undelete time has ended, is listed nowhere until it is purged.
	if err := s.Commit.FinishPurges(ctx, x.a); err != nil {
		return fmt.Errorf("collect the preserved mail: %w", err)
	}
	order := object{"since": t.Preservation.Since, "until": t.Preservation.Until.Format(time.DateOnly)}
	if err := x.writeJSONFile(PreservationFile, order); err != nil {
		return err
	}
	if err := x.writePreservedMail(ctx); err != nil {
		return err
	}
	if err := x.writeJSONFile("preserved/trace.json", s.listPreservedTrace(ctx, x)); err != nil {
		return err
	}
	return x.writeJSONFile("preserved/logins.json", jsonList(x.addPreservedLogins))
}

// writePreservedMail writes an mbox file for each preserved folder, or else the metadata of their mail.
func (x *exporter) writePreservedMail(ctx context.Context) error {
	if !x.limit.metadataOnly {
		return x.scanPreservedMail(func(p lookup.PreservedFolder, f Folder) error {
			return x.writeMbox(ctx, "preserved/mail/"+mbox.ArchivePath(namePreservedFile(p)), f)
		})
	}
	return x.writeJSONFile("preserved/"+metadataFile, jsonList(func(add func(any) error) error {
		return x.scanPreservedMail(func(_ lookup.PreservedFolder, f Folder) error {
			return x.addMetadata(ctx, add, []Folder{f}, true)
		})
	}))
}

// scanPreservedMail calls fn for each preserved folder with its messages. Those never move, so each
// folder can have a view of its own.
func (x *exporter) scanPreservedMail(fn func(lookup.PreservedFolder, Folder) error) error {
	listFolder := func(name string, list Listing) (Folder, error) {
		v := x.a.Read()
		defer v.Close()
		return x.listFolder(v, mailstore.Mailbox{Name: name}, list)
	}
	return scanPreservedFolders(x.a, func(p lookup.PreservedFolder, list Listing) error {
		f, err := listFolder(p.Name, list)
		if err != nil {
			return err
		}
		return fn(p, f)
	})
}

// namePreservedFile returns the name under which a folder is exported. It ends in the mailbox's id,
// because several mailboxes may have had the same name.
func namePreservedFile(f lookup.PreservedFolder) string {
	if f.ID == lookup.Unstored {
		return "filtered"
	}
	return fmt.Sprintf("%s-%d", cmp.Or(f.Name, "unknown"), f.ID)
}

// scanPreservedFolders calls fn for each preserved folder of an account, with the Listing of its messages.
func scanPreservedFolders(a *lookup.Account, fn func(lookup.PreservedFolder, Listing) error) error {
	var from mailstore.MailboxID
	for {
		f, found, err := a.FindPreservedFolder(from)
		if err != nil || !found {
			return err
		}
		list := func(v *lookup.View, first mailstore.UID, each func(*mailstore.Message) error) error {
			return v.PreservedMessages(f.ID, first, each)
		}
		if err := fn(f, list); err != nil {
			return err
		}
		from = f.ID + 1 // no mailbox has the highest id
	}
}

// listPreservedTrace lists all events of a preserved account: those that the trace still stores, however
// old, and then those that have expired from it.
func (s *Exporter) listPreservedTrace(ctx context.Context, x *exporter) jsonList {
	return func(add func(any) error) error {
		addEvent := x.limit.filterEvents(add)
		if err := trace.ScanAccount(ctx, s.Lookup, x.a, math.MaxInt64, addEvent); err != nil {
			return err
		}
		return trace.ScanPreserved(ctx, s.Lookup, x.a, addEvent)
	}
}

// addPreservedLogins calls add for each preserved login that is within the limit.
func (x *exporter) addPreservedLogins(add func(any) error) error {
	logins, _, err := lookup.ReadAccountRecord[[]json.RawMessage](x.a, lookup.RecordPreservedLogins)
	if err != nil {
		return err
	}
	for _, raw := range logins {
		var login struct{ Time time.Time }
		if err := json.Unmarshal(raw, &login); err != nil {
			return fmt.Errorf("read a preserved login: %w", err)
		}
		if !x.limit.IncludesTime(login.Time) {
			continue
		}
		if err := add(raw); err != nil {
			return err
		}
	}
	return nil
}
