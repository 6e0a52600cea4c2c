package main

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/maildir"
	"altmail.se/altmail/frontend/migrate/mbox"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/mailstore"
)

type accountExportCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"Any address of the account."`
	Out     string `help:"Directory to create for the mail, the Sieve scripts, manifest.jsonl and the JSON files." required:"" placeholder:"DIR" type:"path"`
	Format  string `help:"maildir (Dovecot's layout, which keeps UIDs and subscriptions) or mbox. Default: ${default}." enum:"maildir,mbox" default:"maildir" placeholder:"FORMAT"`

	Since        wholeDay `help:"Only mail that arrived on this day (UTC) or later, such as 2027-01-01, and the records of those days." placeholder:"DATE"`
	Until        wholeDay `help:"Only mail that arrived on this day (UTC) or earlier, and the records of those days." placeholder:"DATE"`
	MetadataOnly bool     `help:"Write no subject, body or other content. messages.json has each message's mailbox, flags, size, dates, addresses and route." excludes:"format"`
}

func (c *accountExportCmd) checkUsage() error {
	_, err := export.ParseLimit(string(c.Since), string(c.Until), c.MetadataOnly)
	return exit.With(exit.Usage, err)
}

// exported is the writer of an export format.
type exported interface {
	Fit(name string) string
	Mailbox(m migrate.Mailbox) error
	Message(m *migrate.Message) (path string, lost []string, err error)
	Close(subscriptions []string) error
}

// Run writes to a temporary directory next to the target and renames it when the
// exportRun is complete.
func (c *accountExportCmd) Run(e *env, a adminClient) error {
	if _, err := os.Lstat(c.Out); !errors.Is(err, os.ErrNotExist) {
		return exit.Errorf(exit.NotAllowed, "%s is there already: nothing is written over", c.Out)
	}
	tmp, err := os.MkdirTemp(filepath.Dir(filepath.Clean(c.Out)), filepath.Base(c.Out)+".partial-")
	if err != nil {
		return err
	}

	x := &exportRun{e: e, bar: newProgress(e, "exported")}
	err = x.writeAccount(c, a.ExportAccount, tmp)
	x.bar.bar.end()
	if err != nil {
		return errors.Join(err, os.RemoveAll(tmp))
	}
	if err := syncTree(tmp); err != nil { // the user may close the account next
		return errors.Join(err, os.RemoveAll(tmp))
	}
	if err := os.Rename(tmp, c.Out); err != nil {
		return errors.Join(err, os.RemoveAll(tmp))
	}
	if err := disk.SyncDir(disk.Private, filepath.Dir(c.Out)); err != nil {
		return err
	}

	c.printSummary(e, x)
	if x.lost > 0 {
		err = exit.Errorf(exit.Partly, "%d messages or keywords could not be written; see above", x.lost)
	}
	return c.printResult(e, object{
		"directory":     c.Out,
		"messages":      x.messages,
		"bytes":         x.bytes,
		"mailboxes":     x.mailboxes,
		"lost":          x.lost,
		"since":         string(c.Since),
		"until":         string(c.Until),
		"metadata_only": c.MetadataOnly,
	}, err)
}

// printSummary prints what was exported, and how the export is limited.
func (c *accountExportCmd) printSummary(e *env, x *exportRun) {
	var limits []string
	if c.Since != "" {
		limits = append(limits, "from "+string(c.Since)+" (UTC)")
	}
	if c.Until != "" {
		limits = append(limits, "up to and including "+string(c.Until)+" (UTC)")
	}
	out := c.textOutput(e)
	if c.MetadataOnly {
		limits = append(limits, "metadata only")
		fmt.Fprintf(out, "%d messages described in %s\n", x.messages, x.nameMetadataFiles())
	} else {
		fmt.Fprintf(out, "%d messages, %d bytes, %d mailboxes\n", x.messages, x.bytes, x.mailboxes)
	}
	if len(limits) > 0 {
		fmt.Fprintf(out, "the export is limited: %s; limit.json says what is left out\n", strings.Join(limits, ", "))
	}
}

// nameMetadataFiles returns where an export of metadata describes the messages.
func (x *exportRun) nameMetadataFiles() string {
	if x.isPreserved {
		return "messages.json and preserved/messages.json"
	}
	return "messages.json"
}

// exportStream carries the parts of an export from the node.
type exportStream = connect.ServerStreamForClient[adminpb.ExportAccountResponse]

// exportCall is the method of the admin API.
type exportCall func(context.Context, *adminpb.ExportAccountRequest) (*exportStream, error)

// exportRun is one run of the command.
type exportRun struct {
	e        *env
	bar      *progress
	out      exported // nil in an export of metadata, which has no manifest either
	manifest manifest
	box      migrate.Mailbox
	msg      *migrate.Message
	missing  int // bytes of msg that have not arrived yet
	scripts  []mailstore.Script
	dir      string
	file     *os.File // the file being written, if it is neither mail nor a script

	messages, mailboxes, lost, total int
	bytes                            int64

	isPreserved bool // the node has sent export.PreservationFile
}

func (x *exportRun) writeAccount(c *accountExportCmd, call exportCall, dir string) (err error) {
	x.dir = dir
	if c.MetadataOnly {
		return x.receiveAccount(c, call)
	}
	switch c.Format {
	case "mbox":
		x.out, err = mbox.Create(filepath.Join(dir, "mbox"))
	default:
		x.out, err = maildir.Create(filepath.Join(dir, "Maildir"))
	}
	if err != nil {
		return err
	}
	if err := x.manifest.create(filepath.Join(dir, "manifest.jsonl")); err != nil {
		return err
	}
	err = x.receiveAccount(c, call)
	return errors.Join(err, x.manifest.close())
}

// receiveAccount asks the node for the export and writes what it sends.
func (x *exportRun) receiveAccount(c *accountExportCmd, call exportCall) error {
	st, err := call(x.e.ctx, &adminpb.ExportAccountRequest{
		Address:      c.Address,
		Since:        string(c.Since),
		Until:        string(c.Until),
		MetadataOnly: c.MetadataOnly,
	})
	if err != nil {
		return err
	}
	err = x.takeStream(st)
	return errors.Join(err, st.Close(), x.closeFile())
}

// takeStream writes all parts of the stream, and then the scripts.
func (x *exportRun) takeStream(st *exportStream) error {
	complete := false
	for st.Receive() {
		var err error
		complete, err = x.takePart(st.Msg())
		if err != nil {
			return err
		}
	}
	if err := st.Err(); err != nil {
		return err
	}
	if !complete {
		return errors.New("the node ended the export early; run the command again")
	}
	return maildir.WriteScripts(x.dir, x.scripts)
}

func (x *exportRun) closeFile() error {
	if x.file == nil {
		return nil
	}
	err := x.file.Close()
	x.file = nil
	return err
}

// createFile closes the current file and creates the next one.
func (x *exportRun) createFile(name string) (err error) {
	if !filepath.IsLocal(name) {
		return errors.New("the export is garbled")
	}
	if name == "missing.json" {
		x.lost++
		x.bar.printNote("no node has the bodies of some messages; missing.json counts them")
	}
	if strings.HasPrefix(name, export.ArrivedDir) {
		x.bar.printNote("%s has mail that arrived during the export; a mail program may have moved it there", name)
	}
	if name == export.PreservationFile {
		x.isPreserved = true
		x.bar.printNote("the account is preserved: preserved/ has the mail that its user has deleted. " +
			"Do not give that or audit.json to the user")
	}
	path := filepath.Join(x.dir, name)
	if err := x.closeFile(); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	x.file, err = os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	return err
}

// takePart takes one part of the stream; complete is true for the last.
func (x *exportRun) takePart(r *adminpb.ExportAccountResponse) (complete bool, err error) {
	switch p := r.Part.(type) {
	case *adminpb.ExportAccountResponse_Mailbox_:
		return false, x.beginMailbox(p.Mailbox)
	case *adminpb.ExportAccountResponse_Message_:
		return false, x.beginMessage(p.Message)
	case *adminpb.ExportAccountResponse_Octets:
		return false, x.addBytes(p.Octets)
	case *adminpb.ExportAccountResponse_Script:
		x.scripts = append(x.scripts, mailstore.Script{
			Name:   p.Script.Name,
			Active: p.Script.Active,
			Text:   p.Script.Text,
		})
	case *adminpb.ExportAccountResponse_File:
		return false, x.createFile(p.File)
	case *adminpb.ExportAccountResponse_FileBytes:
		_, err = x.file.Write(p.FileBytes)
		return false, err
	case *adminpb.ExportAccountResponse_Lost:
		x.lost++
		x.bar.printNote("%s: no node has the body of message %d", x.box.Name, p.Lost)
	case *adminpb.ExportAccountResponse_Described:
		x.messages = int(p.Described)
		return true, nil
	case *adminpb.ExportAccountResponse_Subscriptions_:
		for _, name := range p.Subscriptions.Names {
			if err := x.manifest.writeLine(manifestLine{Type: "subscription", Mailbox: name}); err != nil {
				return false, err
			}
		}
		return true, x.out.Close(p.Subscriptions.Names)
	}
	return false, nil
}

func (x *exportRun) beginMailbox(m *adminpb.ExportAccountResponse_Mailbox) error {
	x.box = migrate.Mailbox{
		Name:        m.Name,
		UIDValidity: m.UidValidity,
		UIDNext:     m.UidNext,
		SpecialUse:  mailstore.SpecialUse(m.SpecialUse),
		Messages:    int(m.Messages),
	}
	x.mailboxes++
	x.total += int(m.Messages)
	if err := x.out.Mailbox(x.box); err != nil {
		return err
	}
	line := manifestLine{Type: "mailbox", Mailbox: m.Name, UIDValidity: m.UidValidity, UIDNext: m.UidNext}
	if short := x.out.Fit(m.Name); short != m.Name {
		line.WrittenAs = short
		x.bar.printNote("%s: the name is too long for a file and is shortened to %s", m.Name, short)
	}
	return x.manifest.writeLine(line)
}

func (x *exportRun) beginMessage(m *adminpb.ExportAccountResponse_Message) error {
	x.msg = &migrate.Message{
		UID:      m.Uid,
		UIDL:     m.Uidl,
		Flags:    mailstore.Flags(m.Flags),
		Keywords: m.Keywords,
		Date:     time.Unix(m.Date, 0).In(time.FixedZone("", int(m.Zone)*60)),
		Raw:      make([]byte, 0, m.Size),
	}
	x.missing = int(m.Size)
	if x.missing == 0 {
		return x.writeMessage()
	}
	return nil
}

// addBytes extends the current message, and writes it once it is complete.
func (x *exportRun) addBytes(b []byte) error {
	if x.msg == nil || len(b) > x.missing {
		return errors.New("the export is garbled")
	}
	x.msg.Raw = append(x.msg.Raw, b...)
	x.missing -= len(b)
	if x.missing == 0 {
		return x.writeMessage()
	}
	return nil
}

// writeMessage writes a message that is complete.
func (x *exportRun) writeMessage() error {
	m := x.msg
	x.msg = nil
	_, lost, err := x.out.Message(m)
	if err != nil {
		return err
	}
	if len(lost) > 0 {
		x.lost++
		x.bar.printNote("%s: a Maildir folder holds at most 26 keywords, so message %d lacks %q; "+
			"the manifest lists them", x.box.Name, m.UID, lost)
	}
	x.messages++
	x.bytes += int64(len(m.Raw))
	x.bar.show(migrate.Progress{
		Mailbox: x.box.Name,
		Done:    x.messages,
		Total:   x.total,
		Stored:  x.messages,
		Bytes:   x.bytes,
	})
	sum := sha256.Sum256(m.Raw)
	return x.manifest.writeLine(manifestLine{
		Type:    "message",
		Mailbox: x.box.Name,
		UID:     m.UID,
		Flags:   migrate.ListFlagNames(m.Flags, m.Keywords),
		Date:    m.Date.UTC().Format(time.RFC3339),
		Size:    len(m.Raw),
		SHA256:  hex.EncodeToString(sum[:]),
	})
}

// manifestLine is a line of manifest.jsonl. Fields are only ever added.
type manifestLine struct {
	Type        string   `json:"type"` // mailbox, message, subscription
	Mailbox     string   `json:"mailbox"`
	WrittenAs   string   `json:"written_as,omitempty"` // the shortened name
	UIDValidity uint32   `json:"uid_validity,omitempty"`
	UIDNext     uint32   `json:"uid_next,omitempty"`
	UID         uint32   `json:"uid,omitempty"`
	Flags       []string `json:"flags,omitempty"` // system flags, then keywords
	Date        string   `json:"date,omitempty"`  // INTERNALDATE, in UTC
	Size        int      `json:"size,omitempty"`
	SHA256      string   `json:"sha256,omitempty"` // of the message's bytes
}

// manifest writes a new file with one JSON value on each line.
type manifest struct {
	f *os.File
	w *bufio.Writer
	j *json.Encoder
}

func (m *manifest) create(path string) (err error) {
	m.f, err = os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	m.w = bufio.NewWriter(m.f)
	m.j = json.NewEncoder(m.w)
	m.j.SetEscapeHTML(false)
	return nil
}

func (m *manifest) writeLine(l any) error { return m.j.Encode(l) }

func (m *manifest) close() error { return errors.Join(m.w.Flush(), m.f.Sync(), m.f.Close()) }
