//go:build e2e

package clients

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster/testkit"
)

// autosync enables background downloads. They stay off during the explicit download,
// see operate.
const autosync = "mail.server.default.autosync_offline_stores"

// thunderbird keeps an offline copy of INBOX in a Maildir. Its node is killed during
// the download. Afterwards new mail must arrive by IDLE, and another client must see
// flag changes.
func thunderbird(s *seat) {
	size := 0
	for _, x := range s.want {
		size += len(x.Raw)
	}
	held := s.relay.hold(int64(size / 2))
	p, m := s.startThunderbird()
	m.listInbox()
	s.until(s.estimateSyncTime(), "it does not come to the middle", func() bool {
		select {
		case <-held:
			return true
		default:
			m.download()
			return false
		}
	})
	before := m.inbox()
	if before.Offline >= len(s.want) {
		s.Errorf("%d messages were offline before the kill", before.Offline)
	}
	s.fall()

	begun := time.Now()
	var now inbox
	s.until(playTime, "it does not sync", func() bool {
		if now = m.inbox(); !now.Busy && now.Offline < len(s.want) {
			m.download()
		}
		return !now.Busy && now.Offline == len(s.want)
	})
	s.Logf("%d of %d messages were offline before the kill, all %.1f s after it", before.Offline, len(s.want), time.Since(begun).Seconds())
	store := strings.TrimPrefix(now.Path, s.dir+"/")
	// A download that was cut off before it was noted may have left its file.
	if err := compare(onDisk(s, store), raws(s.want), 2); err != nil {
		s.Errorf("thunderbird: INBOX: %v", err)
	}

	// Thunderbird must fetch this message on the IDLE notification alone.
	m.js(nil, `Services.prefs.setBoolPref(args[0], true);`, autosync)
	s.deliver("From: a@example.org\r\nSubject: heard by idle\r\nMessage-ID: <idle@example.org>\r\n\r\nnew\r\n")
	delivered := time.Now()
	s.until(time.Minute, "it does not hear of new mail", func() bool { return m.inbox().Total == len(s.want)+1 })
	s.Logf("it showed new mail %d ms after the 250", time.Since(delivered).Milliseconds())

	// So is a flag that another client sets.
	s.flagElsewhere(s.want[3].UID, imap.FlagFlagged)
	set := time.Now()
	s.until(time.Minute, "it does not show a flag set elsewhere while it idles", func() bool {
		var marked bool
		m.js(&marked, inboxFolder+`return [...folder.messages].some(h => h.messageKey == args[0] && h.flags & Ci.nsMsgMessageFlags.Marked);`, s.want[3].UID)
		return marked
	})
	s.Logf("it showed a flag set elsewhere %d ms after the OK", time.Since(set).Milliseconds())

	// A flag and a label set here are seen by another client at another node.
	m.js(nil, inboxFolder+`
let found = [...folder.messages].filter(h => h.messageKey == args[0]);
folder.markMessagesRead(found, true);
folder.addKeywordsToMessages(found, "$label1");
`, s.want[8].UID)
	s.until(time.Minute, "a flag set here does not arrive", func() bool {
		_, seen := s.look("INBOX")
		f := flagsOf(seen, s.want[8].UID)
		return slices.Contains(f, `\Seen`) && slices.ContainsFunc(f, func(f string) bool { return strings.EqualFold(f, "$label1") })
	})
	_, seen := s.look("INBOX")
	var err error
	if !s.soon(time.Minute, func() bool {
		err = compare(onDisk(s, store), raws(seen), 2)
		return err == nil
	}) {
		s.Errorf("thunderbird: INBOX in the end: %v", err)
	}
	s.sendWithThunderbird(m)
	m.js(nil, `Services.startup.quit(Ci.nsIAppStartup.eForceQuit);`)
	if err := p.end(); err != nil {
		s.Errorf("it ended with %v\n%s", err, p.out.String())
	}
}

// startThunderbird starts Thunderbird with an account that leads to the relay, over TLS.
func (s *seat) startThunderbird() (*process, *marionette) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(s, err)
	port := l.Addr().(*net.TCPAddr).Port
	testkit.NoError(s, l.Close())
	s.prefs("profile/user.js", map[string]any{
		"marionette.port":                            port,
		"mail.serverDefaultStoreContractID":          "@mozilla.org/msgstore/maildirstore;1",
		"mail.server.default.use_condstore":          true,
		"mail.imap.use_status_for_biff":              true,
		"mailnews.database.global.indexer.enabled":   false,
		"mailnews.start_page.enabled":                false,
		"mail.provider.suppress_dialog_on_startup":   true,
		"mail.shell.checkDefaultClient":              false,
		"mail.spotlight.firstRunDone":                true,
		"mail.chat.enabled":                          false,
		"mail.prompt_purge_threshhold":               false,
		"datareporting.policy.dataSubmissionEnabled": false,
		"toolkit.telemetry.enabled":                  false,
		"app.update.enabled":                         false,
		"extensions.update.enabled":                  false,
		"network.captive-portal-service.enabled":     false,
		"network.connectivity-service.enabled":       false,
		"services.settings.server":                   "",
		"mailnews.auto_config.fetchFromISP.enabled":  false,
		"mail.inappnotifications.enabled":            false,
		"mail.server.default.timeout":                240,
		"mailnews.tcptimeout":                        240,
		autosync:                                     false,
	})
	p := s.start("thunderbird", "--headless", "--marionette", "--remote-allow-system-access", "--no-remote", "--profile", s.dir+"/profile")
	m := s.drive(p, port)

	m.js(nil, `
let [port, user, password, ca] = args;
Cc["@mozilla.org/security/x509certdb;1"].getService(Ci.nsIX509CertDB).addCertFromBase64(ca, "C,,");
let login = Cc["@mozilla.org/login-manager/loginInfo;1"].createInstance(Ci.nsILoginInfo);
login.init("imap://localhost", null, "imap://localhost", user, password, "", "");
await Services.logins.addLoginAsync(login);
let server = MailServices.accounts.createIncomingServer(user, "localhost", "imap");
server.port = port;
server.socketType = Ci.nsMsgSocketType.SSL;
server.authMethod = Ci.nsMsgAuthMethod.passwordCleartext;
server.QueryInterface(Ci.nsIImapIncomingServer).offlineDownload = true;
let account = MailServices.accounts.createAccount();
account.incomingServer = server;
let identity = MailServices.accounts.createIdentity();
identity.email = user;
account.addIdentity(identity);
server.performExpand(null);
`, atoi(s, s.relay.port), s.account.Address, s.account.Password, der64(s, s.h.ca))
	return p, m
}

// estimateSyncTime returns how long Thunderbird may take for a pass over INBOX.
func (s *seat) estimateSyncTime() time.Duration {
	return time.Minute + time.Duration(len(s.want))*50*time.Millisecond
}

// listInbox opens INBOX, and waits until Thunderbird lists all its messages.
func (m *marionette) listInbox() {
	s := m.s
	s.until(s.estimateSyncTime(), "it does not list the messages", func() bool {
		if m.inbox().Total == len(s.want) {
			return true
		}
		m.follow()
		return false
	})
}

// onDisk returns the messages of a store without the lines that Thunderbird prepends.
// It skips fragments of delivered messages, which an interrupted download can leave.
func onDisk(s *seat, store string) [][]byte {
	s.Helper()
	out := s.maildir(store)
	for i := range out {
		out[i] = mozillaLines.ReplaceAll(out[i], nil)
	}
	whole := raws(s.want)
	return slices.DeleteFunc(out, func(file []byte) bool {
		fragment := !slices.ContainsFunc(whole, func(w []byte) bool { return bytes.Equal(w, file) }) &&
			slices.ContainsFunc(whole, func(w []byte) bool { return bytes.Contains(w, file) })
		if fragment {
			s.Logf("skipping a fragment of %d bytes", len(file))
		}
		return fragment
	})
}

var mozillaLines = regexp.MustCompile(`^(?:X-Mozilla-(?:Status2?|Keys): .*\r?\n)+`)

// inboxFolder finds the INBOX in a script.
const inboxFolder = `
let server = MailServices.accounts.accounts.map(a => a.incomingServer).find(s => s.type == "imap");
let folder = server.rootFolder.getFolderWithFlags(Ci.nsMsgFolderFlags.Inbox);
`

// inbox is what Thunderbird knows of its INBOX.
type inbox struct {
	Total   int
	Offline int // messages on disk
	Path    string
	Busy    bool
}

// follow makes Thunderbird open INBOX, as a click does.
func (m *marionette) follow() {
	m.s.Helper()
	m.operate(`folder.QueryInterface(Ci.nsIMsgImapMailFolder).updateFolderWithListener(null, listener);`)
}

// download makes Thunderbird fetch missing messages, as "Download now" does.
func (m *marionette) download() {
	m.s.Helper()
	m.operate(`folder.downloadAllForOffline(listener, null);`)
}

// operate starts an operation on INBOX unless the previous one is still running.
// Overlapping operations can leave fragments of messages in Thunderbird's store. The
// time limit covers operations that end without calling their listener.
func (m *marionette) operate(script string) {
	m.s.Helper()
	m.js(nil, inboxFolder+`
if (!folder || folder.locked || Date.now() < globalThis.busyUntil)
	return;
globalThis.busyUntil = Date.now() + 20000;
let listener = { OnStartRunningUrl() {}, OnStopRunningUrl() { globalThis.busyUntil = 0; } };
`+script)
}

func (m *marionette) inbox() inbox {
	m.s.Helper()
	var v inbox
	m.js(&v, inboxFolder+`
let v = { total: 0, offline: 0, path: "", busy: false };
if (!folder)
	return v;
v.busy = folder.locked;
v.path = folder.filePath.path;
for (let h of folder.messages) {
	v.total++;
	if (h.flags & Ci.nsMsgMessageFlags.Offline) v.offline++;
}
return v;`)
	return v
}

// prefs writes preferences of a program of Mozilla's.
func (s *seat) prefs(name string, prefs map[string]any) {
	s.Helper()
	var b strings.Builder
	for k, v := range prefs {
		text, err := json.Marshal(v)
		testkit.NoError(s, err)
		fmt.Fprintf(&b, "user_pref(%q, %s);\n", k, text)
	}
	s.file(name, b.String())
}

// der64 is a PEM certificate as base64 of its DER.
func der64(s *seat, path string) string {
	s.Helper()
	b, err := os.ReadFile(path)
	testkit.NoError(s, err)
	block, _ := pem.Decode(b)
	if block == nil {
		s.Fatal("no PEM")
	}
	return base64.StdEncoding.EncodeToString(block.Bytes)
}

func atoi(s *seat, text string) int {
	s.Helper()
	var n int
	if _, err := fmt.Sscan(text, &n); err != nil {
		s.Fatal(err)
	}
	return n
}
