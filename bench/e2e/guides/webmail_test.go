//go:build e2e && linux

package guides

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster/testkit"
)

const webmailUser = "anna@example.se"

// visitor is a browser or a calendar program at one address.
type visitor struct {
	t      *testing.T
	client *http.Client
}

// newVisitor returns a visitor without cookies.
func newVisitor(t *testing.T, address string) visitor {
	shell(t, "/", "ip address replace "+address+"/24 dev switch")
	jar, err := cookiejar.New(nil)
	testkit.NoError(t, err)
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}}
	transport := &http.Transport{
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, network, machines["web"].address+":443")
		},
	}
	return visitor{t, &http.Client{Jar: jar, Transport: transport, Timeout: patience}}
}

// sendRequest returns the status and the body of the answer. After an error, it marks the test as
// failed and returns 0, so any goroutine may call it.
func (v visitor) sendRequest(method, path, body string, user *url.Userinfo) (int, string) {
	r, err := http.NewRequest(method, "https://webmail.example.se"+path, strings.NewReader(body))
	if err != nil {
		v.t.Error(err)
		return 0, ""
	}
	r.URL.User = user
	if method == http.MethodPost {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	// A visitor must not be able to choose its address.
	r.Header.Set("X-Real-IP", "203.0.113.1")
	r.Header.Set("X-Forwarded-For", "203.0.113.1")
	answer, err := v.client.Do(r)
	if err != nil {
		v.t.Error(err)
		return 0, ""
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		v.t.Error(err)
		return 0, ""
	}
	return answer.StatusCode, string(text)
}

func (v visitor) getPage(path string) string {
	_, page := v.sendRequest(http.MethodGet, path, "", nil)
	return page
}

// findValue returns the first group of a pattern, which the page must match.
func (v visitor) findValue(page, pattern string) string {
	m := regexp.MustCompile(pattern).FindStringSubmatch(page)
	if m == nil {
		v.t.Errorf("no match for %s in:\n%s", pattern, page)
		return ""
	}
	return m[1]
}

// submitForm posts a form of one of Roundcube's pages, and returns the next page.
func (v visitor) submitForm(page, path string, form url.Values) string {
	form.Set("_token", v.findValue(page, `name="_token" value="(\w+)"`))
	_, next := v.sendRequest(http.MethodPost, path, form.Encode(), nil)
	return next
}

func (v visitor) logInToRoundcube(password string) bool {
	form := url.Values{"_task": {"login"}, "_action": {"login"}, "_user": {webmailUser}, "_pass": {password}}
	return strings.Contains(v.submitForm(v.getPage("/"), "/?_task=login", form), `"task":"mail"`)
}

func (v visitor) logInToRadicale(password string) bool {
	status, _ := v.sendRequest("PROPFIND", "/dav/", "", url.UserPassword(webmailUser, password))
	return status == http.StatusMultiStatus
}

// useRoundcube sends a message to the user's own address, finds it in two lists, and reads it.
func (v visitor) useRoundcube(password string) {
	if !v.logInToRoundcube(password) {
		v.t.Fatal("Roundcube refuses the login")
	}
	subject := rand.Text()
	page := v.getPage("/?_task=mail&_action=compose")
	sent := v.submitForm(page, "/?_task=mail&_action=send&_framed=1", url.Values{
		"_id":      {v.findValue(page, `"compose_id":"(\w+)"`)},
		"_from":    {v.findValue(page, `"identities":\{"(\d+)"`)},
		"_to":      {webmailUser},
		"_subject": {subject},
		"_message": {"Blåbär från skogen"},
	})
	checkMatches(v.t, sent, "Message sent successfully")
	for _, mailbox := range []string{"INBOX", "Sent"} {
		list := v.getPage("/?_task=mail&_action=list&_remote=1&_mbox=" + mailbox)
		uid := v.findValue(list, `add_message_row\((\d+),[^}]*`+subject)
		checkMatches(v.t, v.getPage("/?_task=mail&_action=show&_mbox="+mailbox+"&_uid="+uid), "Blåbär från skogen")
	}
}

// useRadicale stores an event in a new calendar, and reads it.
func (v visitor) useRadicale(password string) {
	const event = "BEGIN:VCALENDAR\r\nVERSION:2.0\r\nPRODID:test\r\nBEGIN:VEVENT\r\nUID:1\r\n" +
		"DTSTAMP:20270101T100000Z\r\nDTSTART:20270104T100000Z\r\nSUMMARY:Fika\r\nEND:VEVENT\r\nEND:VCALENDAR\r\n"
	calendar := "/dav/" + webmailUser + "/" + rand.Text() + "/"
	user := url.UserPassword(webmailUser, password)
	v.wantStatus(http.StatusCreated, "MKCALENDAR", calendar, "", user)
	v.wantStatus(http.StatusCreated, "PUT", calendar+"1.ics", event, user)
	v.wantStatus(http.StatusUnauthorized, "GET", calendar, "", url.UserPassword(webmailUser, "blåbär"))
	v.wantStatus(http.StatusUnauthorized, "GET", calendar, "", url.UserPassword("anna", password))
	v.wantStatus(http.StatusForbidden, "MKCALENDAR", "/dav/bo@example.se/work/", "", user)
	capitals := url.UserPassword(strings.ToUpper(webmailUser), password)
	checkMatches(v.t, v.wantStatus(http.StatusOK, "GET", calendar, "", capitals), "SUMMARY:Fika")
}

func (v visitor) wantStatus(want int, method, path, body string, user *url.Userinfo) string {
	v.t.Helper()
	status, text := v.sendRequest(method, path, body, user)
	if status != want {
		v.t.Errorf("%s %s: status %d, want %d:\n%s", method, path, status, want, text)
	}
	return text
}

// checkGuesser guesses at the user's password from one address until that is refused. The user
// must get in from another.
func checkGuesser(t *testing.T, logIn func(visitor, string) bool, guesser, user string) {
	var guesses errgroup.Group
	guesses.SetLimit(12)
	for i := range 40 {
		v := newVisitor(t, guesser)
		guesses.Go(func() error {
			if logIn(v, fmt.Sprint("wrong-", i)) {
				return fmt.Errorf("guess %d has logged in", i)
			}
			return nil
		})
	}
	testkit.NoError(t, guesses.Wait())
	if logIn(newVisitor(t, guesser), password) {
		t.Errorf("the guesser at %s can go on", guesser)
	}
	if !logIn(newVisitor(t, user), password) {
		t.Errorf("the guesser at %s has locked out the user", guesser)
	}
}

// prepareWebmail sets up what the guide takes for granted: a provider, here of one node, and a
// certificate on the web host.
func (l *lab) prepareWebmail() {
	l.check("node1", installPackage)
	l.play(readGuide(l.t, "docs/install.md").section(l.t, "2. Set up the first host"))
	l.publish(providerDomain, l.check("node1", "altmail domain dns "+providerDomain+" 2>/dev/null"))
	l.run("node1", "altmail account add "+webmailUser)
	// The packages are installed already, so apt will not start PHP.
	l.check("web", `mkdir -p /run/php /etc/letsencrypt/live/webmail.example.se; cd "$_"
		openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=webmail -keyout privkey.pem -out fullchain.pem
		systemctl start "$(basename /usr/lib/systemd/system/php*-fpm.service)"`)
}

// TestWebmail follows docs/webmail.md, and uses Roundcube's pages and Radicale beside a guesser.
func TestWebmail(t *testing.T) {
	l := enterLab(t, "node1", "web")
	if l == nil {
		return
	}
	l.prepareWebmail()
	g := readGuide(t, "docs/webmail.md")
	for _, c := range g.omitSections("Check the result") {
		l.run(c.host, strings.ReplaceAll(c.text, "192.0.2.80", machines["web"].address))
	}
	l.await("web", "curl -sS 127.0.0.1:5232; curl -fsS https://mail.example.se/")

	app := l.check("node1", "altmail account app-password add "+webmailUser+" webmail --scope imap,smtp 2>/dev/null")
	for _, secret := range []string{password, strings.TrimSpace(app)} {
		v := newVisitor(t, "11.0.0.101")
		v.useRoundcube(secret)
		v.useRadicale(secret)
	}
	checkGuesser(t, visitor.logInToRoundcube, "11.0.0.102", "11.0.0.103")
	checkGuesser(t, visitor.logInToRadicale, "11.0.0.104", "11.0.0.105")
	log := l.check("node1", g.section(t, "Check the result")[0].text)
	checkMatches(t, log, "msg=login remote=11.0.0.10 visitor=11.0.0.101 protocol=imap", "visitor=unknown protocol=submission")

	v := newVisitor(t, "11.0.0.101")
	v.wantStatus(http.StatusOK, "GET", "/program/js/app.min.js", "", nil)
	v.wantStatus(http.StatusNotFound, "GET", "/plugins/jqueryui/config.inc.php", "", nil)
	l.check("node1", "systemctl stop altmail")
	v.wantStatus(http.StatusInternalServerError, "PROPFIND", "/dav/", "", url.UserPassword(webmailUser, password))

	// The guide's last section names these commands and this directory.
	checkMatches(t, l.check("web", "/usr/share/roundcube/bin/deluser.sh --host=mail.example.se "+webmailUser), "Successfully deleted")
	l.check("web", "rm -r /var/lib/radicale/collections/collection-root/"+webmailUser)
	l.check("web", "/usr/share/roundcube/bin/updatedb.sh --package=roundcube --dir=/usr/share/roundcube/SQL")
}
