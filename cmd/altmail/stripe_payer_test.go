package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

// payerDetails are parts of the payer's name, street and mail address in stripetest's events.
var payerDetails = []string{"Hildegard", "hildegard", "Zahlerin", "Zahlergatan", "payer.example"}

// These ids are stored, each in another way. A search that misses them would also miss the payer.
const (
	waitingCustomer = "cus_OfAWaitingEvent" // in a record of the cluster
	bookedIntent    = "pi_OfABookedPayment" // in a record of an account
	bookedSession   = "cs_OfABookedPayment" // also in the audit log and in the node's log
	mailedCharge    = "ch_OfAMailedRefund"  // in a mail to the postmaster
)

// checkPayerIsNowhere sends events that take every path, and then searches the nodes' files, their logs,
// exports and a backup, both as they are and decrypted. It stops the nodes.
func (s *shop) checkPayerIsNowhere(credential string) {
	config := s.nodes[0].Config
	pull := []string{"backup", "pull", "--logs", "--credential", credential, "--repo", s.repo}
	s.ok(pull...) // the next snapshot gets the logs since this one
	s.sendPayerEvents()
	s.ok(pull...)

	shown := filepath.Join(s.dir, "shown")
	testkit.NoError(s.t, os.Mkdir(shown, 0o700))
	for _, address := range []string{"prepayer@altmail.example", s.cluster.Info.Account.Address} {
		s.ok("account", "export", address, "--out", filepath.Join(shown, address), "--config", config)
	}
	s.searchForPayer(shown, mailedCharge)
	for _, noun := range [][]string{{"audit", "list"}, {"billing", "status"}, {"account", "list"}} {
		out := s.ok(append(noun, "--json", "--config", config)...)
		testkit.NoError(s.t, os.WriteFile(filepath.Join(shown, noun[0]), []byte(out), 0o600))
	}
	s.searchForPayer(shown, bookedSession, waitingCustomer)

	s.same(s.nodes[0])
	s.searchForPayer(s.cluster.Dir, bookedSession)
	s.searchForPayer(s.repo)
	s.cluster.Stop() // that writes the latest rows
	for _, n := range s.nodes {
		d := s.decryptState(n)
		d.searchAndReset(n.Name + "-state")
		d.decryptRaftLogs(n)
		d.searchAndReset(n.Name + "-raft")
	}

	restored, err := s.demo("restored").Configure("restored")
	testkit.NoError(s.t, err)
	s.ok("backup", "restore", "--config", restored.Config, "--repo", s.repo, "--identity", s.id)
	d := s.decryptState(restored)
	d.searchAndReset("backup-state")
	d.decryptBackup()
	d.searchAndReset("backup-objects")
}

// sendPayerEvents sends events that are applied, wait, are mailed, unreadable, of no use, or refused.
func (s *shop) sendPayerEvents() {
	reference, err := s.signUpAt(s.nodes[0], 40, "prepayer")
	testkit.NoError(s.t, err)
	now := time.Now()
	prepayer := stripetest.Customer{Reference: reference}
	prepaid := stripetest.Session{ID: bookedSession, PaymentLink: "plink_demo", PaymentIntent: bookedIntent}
	unknown := stripetest.Customer{Reference: "Hildegard_Zahlerin", ID: waitingCustomer, Subscription: "sub_1"}
	named := stripetest.Customer{Reference: stripetest.PayerName}
	unreadable := stripetest.Customer{ID: stripetest.PayerName, Subscription: "sub_2"}
	invoice := stripetest.Invoice{ID: "in_1", Price: "price_unknown", Start: now, End: now.AddDate(0, 1, 0)}
	paid := unknown.PayInvoice(invoice)
	replace := func(event []byte, old, with string) []byte {
		if !bytes.Contains(event, []byte(old)) {
			s.t.Fatalf("the event lacks %s:\n%s", old, event)
		}
		return bytes.Replace(event, []byte(old), []byte(with), 1)
	}
	for i, event := range [][]byte{
		prepayer.CompleteCheckout(prepaid, now, true),
		prepayer.CompleteCheckout(stripetest.Session{ID: "cs_1", PaymentLink: "plink_unknown"}, now, true),
		unknown.CompleteCheckout(stripetest.Session{ID: "cs_2"}, now, true),
		named.CompleteCheckout(stripetest.Session{ID: "cs_3", PaymentLink: "plink_demo"}, now, true),
		named.CompleteCheckout(stripetest.Session{ID: "cs_4", PaymentLink: "plink_demo"}, now, false),
		paid,
		replace(prepayer.RefundCharge(bookedIntent, now), `"ch_`, `"`+mailedCharge),
		prepayer.DisputeCharge(bookedIntent, now),
		unreadable.PayInvoice(invoice),
		replace(unknown.PayInvoice(invoice), `"amount": 3900`, `"amount": "Hildegard Zahlerin"`),
		replace(unknown.PayInvoice(invoice), `"invoice.paid"`, `"v1.invoice.paid"`),
		replace(unknown.PayInvoice(invoice), `"invoice.paid"`, `"Hildegard.Zahlerin"`),
		replace(unknown.PayInvoice(invoice), `"invoice.paid"`, `"customer.updated"`),
	} {
		testkit.NoError(s.t, s.deliverEvent(i, event))
	}

	secret := s.cluster.Info.StripeSecret
	for i, refused := range []struct {
		secret string
		at     time.Time
		body   []byte
	}{
		{secret + "x", now, paid},
		{secret, now.Add(-time.Hour), paid},
		{secret, now, paid[:len(paid)-1]},
	} {
		err := stripetest.PostEvent(s.t.Context(), s.nodes[i].Web, refused.secret, refused.at, refused.body)
		if !strings.Contains(fmt.Sprint(err), "answers 400") {
			s.t.Errorf("the event %d is not refused: %v", i, err)
		}
	}
	// The node may close the connection before the client reads the status.
	if s.postEvent(s.nodes[0], append(paid, bytes.Repeat([]byte(" "), 1<<20)...)) == nil {
		s.t.Error("an event of a megabyte is not refused")
	}
}

// searchForPayer checks that the files in a folder have no detail of the payer, but each of the controls.
func (s *shop) searchForPayer(dir string, controls ...string) {
	s.t.Helper()
	var needles []faults.Needle
	for _, text := range slices.Concat(payerDetails, controls) {
		needles = append(needles, faults.Needle{What: text, Bytes: []byte(text)})
	}
	found, read, err := faults.Scan(dir, needles)
	testkit.NoError(s.t, err)
	if read == 0 {
		s.t.Errorf("%s is empty", dir)
	}
	for _, needle := range needles {
		i := slices.IndexFunc(found, func(match string) bool { return strings.Contains(match, ": "+needle.What) })
		isControl := slices.Contains(controls, needle.What)
		if isControl && i < 0 {
			s.t.Errorf("the search of %s misses %s, which is stored", dir, needle.What)
		}
		if !isControl && i >= 0 {
			s.t.Errorf("%s has a detail of the payer in %s", dir, found[i])
		}
	}
}

// decrypter collects plaintext with the keys of a stopped node. It opens the records and the audit log
// inside rows and commands, and fails if it cannot. It leaves mail to the exports.
type decrypter struct {
	*shop
	ring     *keyring.Ring
	accounts []*keyring.Account
	plain    []byte
}

// searchAndReset searches the plaintext that was collected since the last call.
func (d *decrypter) searchAndReset(name string) {
	d.t.Helper()
	dir := filepath.Join(d.dir, name)
	testkit.NoError(d.t, os.Mkdir(dir, 0o700))
	testkit.NoError(d.t, os.WriteFile(filepath.Join(dir, "plaintext"), d.plain, 0o600))
	d.plain = nil
	d.searchForPayer(dir, waitingCustomer, bookedIntent, "stripe checkout "+bookedSession)
}

// decryptState begins with all rows of a node's state.
func (s *shop) decryptState(n *demo.Node) *decrypter {
	d := &decrypter{shop: s, ring: openRing(s.outside, n)}
	s.t.Cleanup(d.ring.Close)
	files := cryptfs.New(vfs.Default, d.ring.Files())
	db, err := machine.Open(files, filepath.Join(n.DataDir, "state"), machine.Options{})
	testkit.NoError(s.t, err)
	rows, err := machine.Pebble(db).NewIter(nil)
	testkit.NoError(s.t, err)
	for rows.First(); rows.Valid(); rows.Next() {
		d.plain = append(append(d.plain, rows.Key()...), rows.Value()...)
	}
	testkit.NoError(s.t, rows.Close())
	m, err := directory.Open(db)
	testkit.NoError(s.t, err)
	r := m.Read()
	d.decryptDirectory(r)
	testkit.NoError(s.t, r.Close())
	testkit.NoError(s.t, m.Close())
	testkit.NoError(s.t, db.Close())
	return d
}

func (d *decrypter) decryptDirectory(r *directory.Reader) {
	testkit.NoError(d.t, r.ClusterRecords("", func(row *directory.RecordRow) error {
		d.decryptRecord(row.Name, row.Value)
		return nil
	}))
	testkit.NoError(d.t, r.Accounts(func(row *directory.AccountRow) error {
		keys, err := d.ring.UnwrapAccount(uint64(row.ID), row.WrappedKeys)
		testkit.NoError(d.t, err)
		d.accounts = append(d.accounts, keys)
		records, err := r.Records(row.ID, "")
		for _, record := range records {
			d.decryptAccountRecord(record.Name, record.Value)
		}
		return err
	}))
	testkit.NoError(d.t, r.Audit(0, func(row *directory.AuditRow, err error) error {
		testkit.NoError(d.t, err)
		d.decryptAudit(row.Node[:], row.Sealed)
		return nil
	}))
}

func (d *decrypter) decryptRecord(name string, sealed []byte) {
	if len(sealed) == 0 || name == "ca" { // the key of the cluster's CA is sealed in another way
		return
	}
	plain, err := d.ring.OpenRoot(keyring.KindRecord, []byte(name), sealed)
	if err != nil {
		d.t.Errorf("open the record %s: %v", name, err)
	}
	d.plain = append(d.plain, plain...)
}

// decryptAccountRecord tries the keys of all accounts, because a record in a command need not name its own.
func (d *decrypter) decryptAccountRecord(name string, sealed []byte) {
	if len(sealed) == 0 {
		return
	}
	for _, keys := range slices.Backward(d.accounts) {
		plain, err := keys.Open(nil, keyring.KindRecord, []byte(name), sealed)
		if err == nil {
			d.plain = append(d.plain, plain...)
			return
		}
	}
	d.t.Errorf("no account opens a record %s", name)
}

func (d *decrypter) decryptAudit(nodeID, sealed []byte) {
	if len(sealed) == 0 {
		return
	}
	key, err := d.ring.AuditKey()
	testkit.NoError(d.t, err)
	plain, err := key.Open(nodeID, sealed)
	testkit.NoError(d.t, err)
	d.plain = append(d.plain, plain...)
}

func (d *decrypter) decryptCommand(encoded []byte) {
	d.plain = append(d.plain, encoded...)
	c, err := command.Decode(encoded)
	testkit.NoError(d.t, err)
	testkit.NoError(d.t, protorange.Range(c.ProtoReflect(), func(path protopath.Values) error {
		message, ok := path.Index(-1).Value.Interface().(protoreflect.Message)
		if !ok {
			return nil
		}
		switch m := message.Interface().(type) {
		case *commandpb.AddAccount: // the loser of a race for a name has no row
			keys, err := d.ring.UnwrapAccount(m.Id, m.WrappedKeys)
			testkit.NoError(d.t, err)
			d.accounts = append(d.accounts, keys)
		case *commandpb.PutClusterRecord:
			d.decryptRecord(m.Name, m.Value)
		case *commandpb.PutRecord:
			d.decryptAccountRecord(m.Name, m.Value)
		case *commandpb.Audit:
			d.decryptAudit(m.Node, m.Sealed)
		}
		return nil
	}))
}

// decryptRaftLogs adds all entries of all groups.
func (d *decrypter) decryptRaftLogs(n *demo.Node) {
	local, _, err := member.LoadLocal(d.ring)
	testkit.NoError(d.t, err)
	fail := func(err error) { d.t.Error(err) }
	j, err := journal.Open(vfs.Default, node.JournalDir(n.DataDir), journal.Options{Fatal: fail})
	testkit.NoError(d.t, err)
	for _, g := range local.Identity().Groups {
		store, err := logstore.Open(logstore.Options{
			Dir:     node.GroupDir(n.DataDir, g),
			Node:    local.Identity().Node,
			Group:   g,
			Keys:    d.ring.Logs(),
			Journal: j,
			OnError: fail,
		})
		testkit.NoError(d.t, err)
		first, err := store.FirstIndex()
		testkit.NoError(d.t, err)
		last, err := store.LastIndex()
		testkit.NoError(d.t, err)
		for i := first; i <= last; i++ {
			var entry raft.Log
			testkit.NoError(d.t, store.GetLog(i, &entry))
			d.decryptRaftEntry(&entry)
		}
		testkit.NoError(d.t, store.Close())
	}
	testkit.NoError(d.t, j.Close())
}

// decryptRaftEntry follows the format of an entry in docs/formats/cluster.md.
func (d *decrypter) decryptRaftEntry(entry *raft.Log) {
	const headSize, bodySize = 36, 36
	if entry.Type != raft.LogCommand || cluster.EntryKind(entry.Data[1]) != cluster.KindCommand {
		d.plain = append(d.plain, entry.Data...)
		return
	}
	bodies := int(binary.BigEndian.Uint16(entry.Data[headSize-2:]))
	d.decryptCommand(entry.Data[headSize+bodies*bodySize:])
}

// decryptBackup adds the rows and the logs of all snapshots.
func (d *decrypter) decryptBackup() {
	ctx := d.t.Context()
	text, err := os.ReadFile(d.id)
	testkit.NoError(d.t, err)
	identities, err := age.ParseIdentities(bytes.NewReader(text))
	testkit.NoError(d.t, err)
	r, err := repo.Open(ctx, repo.NewDir(vfs.Default, d.repo))
	testkit.NoError(d.t, err)
	read := func(id repo.ID) []byte {
		sealed, err := r.Get(ctx, repo.KindSealed, id)
		testkit.NoError(d.t, err)
		return sealed
	}
	snapshots, damaged, err := r.Snapshots(ctx)
	if err != nil || len(damaged) > 0 {
		d.t.Fatal(err, damaged)
	}
	for _, listed := range snapshots {
		snapshot, err := r.Find(ctx, listed.Short())
		testkit.NoError(d.t, err)
		opener, err := wire.NewOpener(identities, read(snapshot.Core.Head))
		testkit.NoError(d.t, err)
		for i, g := range snapshot.Core.Groups {
			for _, id := range repo.IDs(snapshot.Parts[i].Chunks) {
				rows, err := opener.Chunk(g.Group, id, read(id))
				testkit.NoError(d.t, err)
				d.plain = append(d.plain, rows...)
			}
			for _, id := range repo.IDs(snapshot.Parts[i].Log) {
				entries, err := opener.Log(g.Group, id, read(id))
				testkit.NoError(d.t, err)
				d.decryptEntries(entries)
			}
		}
	}
}

func (d *decrypter) decryptEntries(entries []cluster.Entry) {
	for _, e := range entries {
		if e.Kind == cluster.KindCommand {
			d.decryptCommand(e.Command)
		}
	}
}
