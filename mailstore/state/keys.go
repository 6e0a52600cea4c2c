package state

import (
	"encoding/binary"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// Tables of a mail group. Frozen: the bytes are on disk and in snapshots. Package machine
// uses 00, 01, 0f, 10 and 13.
const (
	tabAccount     = 0x02 // account
	tabMailbox     = 0x03 // account, mailbox
	tabName        = 0x04 // account, name hash → mailbox
	tabSub         = 0x05 // account, name hash → sealed name
	tabKeyword     = 0x06 // account, keyword id u16 → hash, sealed
	tabKeywordHash = 0x07 // account, keyword hash → id
	tabMessage     = 0x08 // account, mailbox, uid
	tabContent     = 0x09 // account, content id: immutable
	tabContentRefs = 0x0a // account, content id → number of messages, when over 1
	tabModSeq      = 0x0b // account, mailbox, modseq, first uid of a block → its uids with that modseq
	tabVanished    = 0x0c // account, mailbox, modseq → uid ranges
	tabThread      = 0x0d // account, thread hash → refs, thread
	tabBody        = 0x0e // body id → refs, size, suffix, number of its excerpt
	tabHandoff     = 0x11 // handoff id
	tabDying       = 0x12 // account, mailbox (0: the account) → nothing, or the modseq of its deletion
	tabMetadata    = 0x14 // account → sums; account, mailbox (0: the account), entry hash
	tabACL         = 0x15 // account → sum; account, mailbox, identifier hash
	tabImport      = 0x16 // account, mailbox (0: the account) → what it is imported from, how far
	tabValidity    = 0x17 // account, UIDVALIDITY u32 (0: the first that was counted)
	tabLesson      = 0x30 // number u64: the latest moves into and out of Junk
	tabQueue       = 0x18 // entry id: the outbound queue
	tabSent        = 0x19 // entry id: finished entries, until they expire
	tabSender      = 0x1a // account → limits and counters of sending
	tabKnown       = 0x1b // account, address hash → entries that name it

	tabTrace = 0x38 // hour u32, account (0: none), ring u8, number u64

	tabOffload = 0x39 // one row: OffloadRow
	tabExcerpt = 0x3a // number u64 → the beginning of an offloaded body

	tabScripts    = 0x20 // account → its Sieve scripts and their versions
	tabScriptText = 0x21 // account, text id → sealed text

	tabMemory    = 0x28 // account, key hash → when it expires: what scripts remember
	tabMemoryAge = 0x29 // expiry u64, account, key hash → nothing
	tabMemoryUse = 0x2a // account → number of keys, today's automatic messages

	tabUndelete    = 0x31 // account → its undelete time and the sums of its deletions
	tabDeletion    = 0x32 // account, modseq → one expunge or deleted mailbox
	tabHidden      = 0x33 // account, modseq of the deletion, former uid → message
	tabHiddenCopy  = 0x34 // account, content id → its rows in tabHidden
	tabUndeleteDue = 0x35 // time u64, account → nothing: when Purge looks for expired deletions

	tabPreservation    = 0x3b // account → whether it is preserved, and the sums of its preserved messages
	tabPreservedFolder = 0x3c // account, mailbox (0: none) → its sealed name
	tabPreserved       = 0x3d // account, mailbox (0: none), former uid → message
	tabPreservedEvent  = 0x3e // account, number u64, ring u8 → an event that has expired from the trace
)

var tables = []byte{
	tabAccount, tabMailbox, tabName, tabSub, tabKeyword, tabKeywordHash, tabMessage, tabContent,
	tabContentRefs, tabModSeq, tabVanished, tabThread, tabBody, tabHandoff, tabDying, tabMetadata,
	tabACL, tabImport, tabValidity, tabLesson, tabTrace, tabQueue, tabSent, tabSender, tabKnown,
	tabScripts, tabScriptText, tabMemory, tabMemoryAge, tabMemoryUse,
	tabUndelete, tabDeletion, tabHidden, tabHiddenCopy, tabUndeleteDue, tabOffload, tabExcerpt,
	tabPreservation, tabPreservedFolder, tabPreserved, tabPreservedEvent,
}

// AccountTables are the tables to watch for a change of an account's mail, mailboxes, limits or import.
// Each change of messages also writes the account's own row.
var AccountTables = []byte{tabAccount, tabUndelete, tabPreservation, tabImport}

func keywordKey(k *machine.Keys, b []byte, a mailstore.AccountID, id uint16) []byte {
	return binary.BigEndian.AppendUint16(k.AccountKey(b, tabKeyword, a), id)
}

func mailboxKey(k *machine.Keys, b []byte, t byte, a mailstore.AccountID, m mailstore.MailboxID) []byte {
	return binary.BigEndian.AppendUint32(k.AccountKey(b, t, a), uint32(m))
}

func messageKey(k *machine.Keys, b []byte, a mailstore.AccountID, m mailstore.MailboxID, u mailstore.UID) []byte {
	return binary.BigEndian.AppendUint32(mailboxKey(k, b, tabMessage, a, m), uint32(u))
}

func mailboxModSeqKey(
	k *machine.Keys, b []byte, t byte, a mailstore.AccountID, m mailstore.MailboxID, s mailstore.ModSeq,
) []byte {
	return binary.BigEndian.AppendUint64(mailboxKey(k, b, t, a, m), uint64(s))
}
