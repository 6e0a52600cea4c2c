package commit

import (
	"context"
	"errors"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// trashNames are the names under which clients that do not know RFC 6154 make a trash of their own.
var trashNames = []string{"trash", "deleted", "deleted items", "deleted messages", "papperskorg", "papperskorgen",
	"borttaget", "borttagna objekt", "bin", "papierkorb", "papirkurv", "slettet post", "slettede elementer", "roskakori"}

// HasTrashName reports whether a mailbox has a usual name of a trash, at the top level or below INBOX.
func HasTrashName(name string) bool {
	return slices.Contains(trashNames, strings.TrimPrefix(strings.ToLower(name), "inbox/"))
}

// isTrash reports whether a copy to a destination is a client's way to delete mail, as this node
// knows the destination.
func isTrash(a *lookup.Account, to Destination) (bool, error) {
	box, err := findDestination(a, to)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return HasTrashName(to.Name), nil // an earlier command of the same batch may create it
	}
	if err != nil {
		return false, err
	}
	return box.SpecialUse&mailstore.UseTrash != 0 || HasTrashName(box.Name), nil
}

// findDestination returns the mailbox that a destination names in this node's state.
func findDestination(a *lookup.Account, to Destination) (mailstore.Mailbox, error) {
	if to.Name != "" {
		return a.Mailbox(to.Name)
	}
	return a.MailboxByID(to.ID)
}

// checkReserveForCopy is CheckReserve, except that a user can still delete mail by a copy to the
// trash. Such copies take no space for bodies, and the account's quota bounds their number.
func (w *Writer) checkReserveForCopy(ctx context.Context, a *lookup.Account, to Destination) error {
	refusal := w.CheckReserve(ctx, a.Group(), a.ID())
	if refusal == nil {
		return nil
	}
	toTrash, err := isTrash(a, to)
	if err != nil {
		return err
	}
	quota, err := a.Quota()
	if err != nil {
		return err
	}
	if toTrash && (quota.LimitBytes > 0 || quota.LimitMessages > 0) {
		return nil
	}
	return refusal
}

// isBelowTrash reports whether a name is below a mailbox with the special use \Trash. Many clients
// delete a mailbox by giving it such a name.
func isBelowTrash(boxes []mailstore.Mailbox, name string) bool {
	return slices.ContainsFunc(boxes, func(box mailstore.Mailbox) bool {
		return box.SpecialUse&mailstore.UseTrash != 0 && lookup.Inferior(name, box.Name)
	})
}
