//go:build e2e

package clients

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/bench/lab"
	labclient "altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/lan"
	labprocess "altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/cluster/testkit"
)

// startServer runs a program on a host until the test ends.
func (s *seat) startServer(host *lan.Host, name string, args ...string) *labprocess.Process {
	path := filepath.Join(s.dir, name)
	p, err := labprocess.StartWith(s.ctx, path+".pid", path+".log", exec.Command(name, args...), host.Start)
	testkit.NoError(s, err)
	s.Cleanup(func() {
		if s.Failed() {
			s.Logf("--- %s\n%s", name, labprocess.LastLines(p.Log, 15))
		}
		testkit.NoError(s, p.Stop(context.Background()))
	})
	return p
}

// nameServer is NSD with a root zone that holds all names, so that the nodes need no other resolver.
type nameServer struct {
	*lan.Host
	s       *seat
	process *labprocess.Process
	serial  uint32
	records string
}

const nsdConfig = `server:
  ip-address: %[2]s
  username: ""
  zonesdir: %[1]q
  xfrdir: %[1]q
  database: ""
  pidfile: ""
  zonelistfile: "zone.list"
  xfrdfile: ""
  zonefiles-check: yes
  rrl-ratelimit: 0
remote-control:
  control-enable: no
zone:
  name: "."
  zonefile: "root.zone"
`

func (s *seat) startNameServer(network *lan.Network) *nameServer {
	host, err := network.AddHost("nsd")
	testkit.NoError(s, err)
	n := &nameServer{Host: host, s: s}
	n.writeZone()
	n.process = s.startServer(host, "nsd", "-d", "-c", s.file("nsd.conf", fmt.Sprintf(nsdConfig, s.dir, host.Addr)))
	n.awaitZone()
	return n
}

// addRecords publishes lines of a zone file. Their names are complete, with or without a final dot.
func (n *nameServer) addRecords(format string, args ...any) {
	n.setRecords(n.records + fmt.Sprintf(format, args...) + "\n")
}

// setRecords replaces all records, and waits until they are served.
func (n *nameServer) setRecords(records string) {
	n.records = records
	n.writeZone()
	testkit.NoError(n.s, n.process.Signal(syscall.SIGHUP))
	n.awaitZone()
}

func (n *nameServer) writeZone() {
	n.serial++
	const head = "$TTL 1\n. SOA ns.example. root.example. %d 300 60 3600 1\n. NS ns.example.\nns.example. A %s\n"
	path := n.s.file("root.zone", fmt.Sprintf(head, n.serial, n.Addr)+n.records)
	// NSD reads the file only if its time has changed.
	testkit.NoError(n.s, os.Chtimes(path, time.Time{}, time.Now().Add(time.Duration(n.serial)*time.Second)))
}

func (n *nameServer) awaitZone() {
	n.s.until(time.Minute, "the new zone", func() bool {
		testkit.NoError(n.s, n.process.Ended())
		reply, err := wire.Exchange(new(wire.Msg).SetQuestion(".", wire.TypeSOA), n.Addr.String()+":53")
		return err == nil && len(reply.Answer) == 1 && reply.Answer[0].(*wire.SOA).Serial == n.serial
	})
}

const (
	oldHost     = "imap.former.example"
	oldMessages = 5000
)

var oldAccount = lab.Account{Address: "erika@former.example", Password: "the former password"}

// oldFolders are the folders at the old provider: the directory, the name there, and the name here.
var oldFolders = []struct{ dir, name, target string }{
	{"", "INBOX", "INBOX"},
	{".Sent Items", "Sent Items", "Sent"},
	{".K&APY-p.2020", "Köp.2020", "Köp/2020"},
}

const dovecotConfig = `base_dir = %[1]s/run
state_dir = %[1]s/run
log_path = /dev/stderr
listen = %[2]s
protocols = imap
ssl = required
ssl_cert = <%[3]s
ssl_key = <%[4]s
first_valid_uid = 1
mail_location = maildir:%[1]s/mail
mail_fsync = never
passdb {
  driver = passwd-file
  args = %[1]s/users
}
userdb {
  driver = static
  args = uid=mail gid=mail home=%[1]s/mail
}
namespace inbox {
  inbox = yes
  mailbox "Sent Items" {
    special_use = \Sent
  }
}
`

// startDovecot serves oldAccount with its mail, on a new host.
func (s *seat) startDovecot(network *lan.Network, ca *lab.Certificate) *lan.Host {
	host, err := network.AddHost("dovecot")
	testkit.NoError(s, err)
	certificate, err := ca.Issue(oldHost)
	testkit.NoError(s, err)
	dir, err := os.MkdirTemp("", "dovecot") // Dovecot's users cannot enter the test's directory
	testkit.NoError(s, err)
	s.Cleanup(func() { testkit.NoError(s, os.RemoveAll(dir)) })
	testkit.NoError(s, os.WriteFile(dir+"/users", []byte(oldAccount.Address+":{PLAIN}"+oldAccount.Password+"\n"), 0o600))
	s.writeOldMail(dir + "/mail")
	s.run("chmod", "a+rX", dir, dir+"/users")
	s.run("chown", "-R", "mail:mail", dir+"/mail")
	config := fmt.Sprintf(dovecotConfig, dir, host.Addr, certificate.CertFile, certificate.KeyFile)
	p := s.startServer(host, "dovecot", "-F", "-c", s.file("dovecot.conf", config))
	s.until(time.Minute, "the start of Dovecot", func() bool {
		testkit.NoError(s, p.Ended())
		conn, err := net.Dial("tcp", host.Addr.String()+":993")
		return err == nil && conn.Close() == nil
	})
	return host
}

// writeOldMail writes a Maildir with various flags, dates and sizes. Some messages are true duplicates.
func (s *seat) writeOldMail(maildir string) {
	for _, folder := range oldFolders {
		for _, part := range []string{"cur", "new", "tmp"} {
			testkit.NoError(s, os.MkdirAll(filepath.Join(maildir, folder.dir, part), 0o700))
		}
		testkit.NoError(s, os.WriteFile(filepath.Join(maildir, folder.dir, "dovecot-keywords"), []byte("0 $Forwarded\n1 work\n"), 0o600))
	}
	flags := []string{"", "S", "RS", "FS", "Sa", "DSb", "T"}
	const distinct = oldMessages - 50
	for i := range oldMessages {
		text := i % distinct
		size := 500 + text%1000
		if text%1000 == 999 {
			size = 300_000
		}
		date := time.Date(2015, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(i) * 50_001 * time.Second)
		name := fmt.Sprintf("%d.M%d.old:2,%s", date.Unix(), i, flags[i%len(flags)])
		path := filepath.Join(maildir, oldFolders[i%len(oldFolders)].dir, "cur", name)
		testkit.NoError(s, os.WriteFile(path, labclient.Octets(fmt.Sprint("old", text), size), 0o600))
		testkit.NoError(s, os.Chtimes(path, date, date))
	}
}
