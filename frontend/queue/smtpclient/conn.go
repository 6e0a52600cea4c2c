package smtpclient

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"altmail.se/altmail/cluster/host/pace"
	"altmail.se/altmail/frontend/queue/refusal"
)

const quitTimeout = time.Second

// conn is an SMTP connection. One goroutine uses it at a time; any may call abort.
type conn struct {
	tcp           *net.TCPConn
	stream        net.Conn // tcp, or TLS over it
	in            *bufio.Reader
	local, remote netip.Addr
	key           poolKey
	ext           extensions
	security      string
	degraded      bool // STARTTLS or EHLO failed, so another session may offer more
	opened        time.Time
	messages      int64
	expiry        *time.Timer // set once the connection has been idle
}

func (c *conn) write(b []byte, deadline time.Time) error {
	if err := c.stream.SetWriteDeadline(deadline); err != nil {
		return err
	}
	_, err := c.stream.Write(b)
	return err
}

func (c *conn) readReply(timeout time.Duration) (reply, error) {
	if err := c.stream.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return reply{}, err
	}
	return readReply(c.in)
}

func (c *conn) sendCommand(command string, timeout time.Duration) (reply, error) {
	if err := c.write([]byte(command+"\r\n"), time.Now().Add(timeout)); err != nil {
		return reply{}, err
	}
	return c.readReply(timeout)
}

// abort resets the connection. The kernel drops unsent bytes, so a final dot cannot leave
// after the attempt has ended.
func (c *conn) abort() {
	if c.tcp.SetLinger(0) == nil { // it fails only on a closed connection
		c.tcp.Close()
	}
}

func (c *conn) quit() {
	if _, err := c.sendCommand("QUIT", quitTimeout); err != nil {
		c.abort()
		return
	}
	c.stream.Close()
}

// setback is the reason why a host gave no usable session.
type setback struct {
	Result
	answered            bool   // the host works, but not for this message or this domain's policy
	local               bool   // another node may succeed
	busy                bool   // 421
	noConnection, reset bool   // TCP failed; by a reset
	tls                 string // result type for TLS reports, if TLS failed
	retry               bool   // another kind of handshake may work
}

// describeSetback describes an error or an unexpected reply before the first transaction.
// A 5yz reply here concerns the host or our address, not the message, so it defers.
func describeSetback(host, stage string, rep reply, err error) *setback {
	if err != nil {
		return &setback{Result: localResult("4.4.2", "connection to %s failed during %s: %v", host, stage, err)}
	}
	r := rep.result(host, refusal.Greeting).asDeferred()
	if stage == "AUTH" && r.Cause == refusal.Blocklisted && rep.code == 535 { // a wrong password
		r.Cause = refusal.Other
	}
	limited := r.Cause == refusal.RateLimit
	listed := r.Cause == refusal.Blocklisted
	return &setback{
		Result:   r,
		answered: limited,
		local:    rep.code >= 500 || listed,
		busy:     rep.code == 421 && !limited && !listed,
	}
}

// handshake is a way to set up TLS, from best to worst.
type handshake int

const (
	modern handshake = iota
	compatible
	cleartext
)

// connect returns a session that meets the target's demand. If TLS fails, it connects again with
// the next worse handshake that the demand allows.
func (c *Client) connect(ctx context.Context, t target) (*conn, *setback) {
	report := t.demand.report
	defer func() {
		if report.ReceivingIP != "" && ctx.Err() == nil {
			c.recordTLSSession(report)
		}
	}()

	how := t.chooseFirstHandshake()
	for {
		cn, fail := c.dialTCP(ctx, t)
		if fail != nil {
			return nil, fail
		}
		stop := context.AfterFunc(ctx, cn.abort)
		flaw, fail := c.greetServer(cn, t, how)
		stop()
		if fail != nil {
			flaw = fail.tls
		}
		// A session that failed for another reason says nothing about the host's TLS.
		hasTLSResult := fail == nil || fail.tls != ""
		if how != cleartext && hasTLSResult {
			report.Failure = flaw
			report.SendingIP = cn.local.String()
			report.ReceivingIP = cn.remote.String()
		}
		if fail == nil {
			if how == cleartext && t.relay == nil {
				cn.degraded = true
			}
			return cn, nil
		}

		c.pool.quit(cn)
		next, ok := t.chooseNextHandshake(how, fail)
		if !ok {
			return nil, fail
		}
		how = next
	}
}

func (t target) chooseFirstHandshake() handshake {
	isClearRelay := t.relay != nil && t.relay.TLS == "none"
	if isClearRelay || t.demand.clear {
		return cleartext
	}
	return modern
}

// chooseNextHandshake returns the handshake to try after one has failed, if there is any.
func (t target) chooseNextHandshake(failed handshake, fail *setback) (next handshake, ok bool) {
	if failed == modern && fail.retry {
		return compatible, true
	}
	if failed != cleartext && fail.tls != "" && !t.demand.encrypt {
		return cleartext, true
	}
	return 0, false
}

// dialTCP makes the TCP connection.
func (c *Client) dialTCP(ctx context.Context, t target) (*conn, *setback) {
	addrs := []netip.Addr{t.addr}
	port := uint16(c.cfg.Port)
	if t.relay != nil {
		var err error
		addrs, err = c.cfg.Resolver.System().LookupNetIP(ctx, "ip", t.host)
		if err != nil {
			return nil, &setback{Result: localResult("4.4.3", "%v", err)}
		}
		port = t.relay.port
	}
	tcp, err := c.dial(ctx, port, addrs...)
	if err != nil {
		return nil, &setback{
			Result:       localResult("4.4.1", "cannot connect to %s: %v", t.host, err),
			local:        isLocalDialError(err),
			noConnection: true,
			reset:        errors.Is(err, syscall.ECONNREFUSED),
		}
	}
	ip := func(a net.Addr) netip.Addr { return a.(*net.TCPAddr).AddrPort().Addr().Unmap() }
	return &conn{
		tcp:      tcp,
		stream:   pace.WrapConn(tcp),
		in:       bufio.NewReaderSize(tcp, maxReplyLine),
		local:    ip(tcp.LocalAddr()),
		remote:   ip(tcp.RemoteAddr()),
		key:      t.poolKey(),
		security: "none",
		opened:   time.Now(),
	}, nil
}

// isLocalDialError reports whether this node's routes, addresses or firewall prevented a connection.
func isLocalDialError(err error) bool {
	return errors.Is(err, syscall.ENETUNREACH) ||
		errors.Is(err, syscall.EADDRNOTAVAIL) ||
		errors.Is(err, syscall.EPERM) ||
		errors.Is(err, syscall.EACCES)
}

// greetServer leads a new connection to the point where MAIL can follow. flaw is the result
// type of a TLS problem that the demand tolerates.
func (c *Client) greetServer(cn *conn, t target, how handshake) (flaw string, fail *setback) {
	implicit := t.relay != nil && t.relay.TLS == "implicit"
	if implicit {
		flaw, fail = c.handshakeTLS(cn, t, how)
		if fail != nil {
			return "", fail
		}
	}
	if rep, err := cn.readReply(c.limit.command); err != nil || !rep.ok() {
		return "", describeSetback(t.host, "the greeting", rep, err)
	}
	fail = c.sendHello(cn, t)
	if fail != nil {
		return "", fail
	}
	if !implicit && how != cleartext {
		flaw, fail = c.startTLS(cn, t, how)
		if fail != nil {
			return "", fail
		}
	}
	if t.demand.encrypt && cn.security == "none" {
		return "", t.insecureSetback("starttls-not-supported", "it does not offer STARTTLS")
	}
	if t.relay != nil && t.relay.User != "" {
		return flaw, c.login(cn, t.relay)
	}
	return flaw, nil
}

// sendHello sends EHLO, or HELO if the server refuses that (RFC 5321 section 3.2).
func (c *Client) sendHello(cn *conn, t target) *setback {
	name := c.addressFamily(cn.remote).Hello
	rep, err := cn.sendCommand("EHLO "+name, c.limit.command)
	cn.ext = parseExtensions(rep)
	if err != nil {
		return describeSetback(t.host, "EHLO", rep, err)
	}
	if rep.ok() {
		return nil
	}
	// A server with soft bounces turns its 502 into 402. HELO rules out STARTTLS, so the
	// first attempt prefers another host.
	soft := t.retry && rep.code/100 == 4 && rep.code != 421 && !t.demand.encrypt
	if rep.code < 500 && !soft {
		return describeSetback(t.host, "EHLO", rep, nil)
	}

	cn.ext = extensions{}
	cn.degraded = soft
	heloReply, err := cn.sendCommand("HELO "+name, c.limit.command)
	if err != nil { // the refusal of EHLO says more than this error
		return describeSetback(t.host, "EHLO", rep, nil)
	}
	if heloReply.ok() {
		return nil
	}
	if rep.code == 500 || rep.code == 502 { // the server does not know EHLO
		rep = heloReply
	}
	return describeSetback(t.host, "EHLO", rep, nil)
}

func (c *Client) startTLS(cn *conn, t target, how handshake) (flaw string, fail *setback) {
	if !cn.ext.startTLS {
		return "starttls-not-supported", nil
	}
	rep, err := cn.sendCommand("STARTTLS", c.limit.command)
	switch {
	case err != nil:
		return "", t.insecureSetback("validation-failure", "STARTTLS failed: "+err.Error())
	case rep.code == 421:
		return "", describeSetback(t.host, "STARTTLS", rep, nil)
	case !rep.ok():
		return "", t.insecureSetback("starttls-not-supported", "it refused STARTTLS: "+rep.String())
	}
	flaw, fail = c.handshakeTLS(cn, t, how)
	if fail != nil {
		return "", fail
	}
	// In TLS 1.3, the server's refusal of the handshake arrives with the first read.
	fail = c.sendHello(cn, t)
	if fail != nil && !fail.FromRemote {
		fail.tls = "validation-failure"
		fail.retry = true
	}
	return flaw, fail
}

// handshakeTLS performs the TLS handshake and checks the certificate.
func (c *Client) handshakeTLS(cn *conn, t target, how handshake) (flaw string, fail *setback) {
	d := t.demand
	stream, err := cn.upgradeToTLS(newTLSConfig(t, how), c.limit.connect)
	if err != nil {
		cn.abort()
		fail = t.insecureSetback("validation-failure", "the TLS handshake failed: "+err.Error())
		fail.Result = fail.asDeferred()
		fail.retry = true
		return "", fail
	}
	// Reset drops any clear text that an attacker has put behind the reply to STARTTLS.
	cn.stream = stream
	cn.in.Reset(stream)
	cn.security = "opportunistic"
	flaw, err = d.verifyCertificates(stream.ConnectionState().PeerCertificates, t.host, c.cfg.Roots)
	switch {
	case d.level == "": // the result is only reported
	case err != nil:
		return "", t.insecureSetback(flaw, err.Error())
	default:
		cn.security = d.level
	}
	return flaw, nil
}

// newTLSConfig returns the settings for one kind of handshake with a target.
func newTLSConfig(t target, how handshake) *tls.Config {
	d := t.demand
	// handshakeTLS checks the certificate, before any command is sent.
	cfg := &tls.Config{ServerName: cmp.Or(d.serverName, t.host), InsecureSkipVerify: true}
	if how == compatible {
		// Some middleboxes drop the large hello of post-quantum key exchange, and some
		// servers have only RSA key exchange.
		cfg.CurvePreferences = []tls.CurveID{tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521}
		unverified := d.level == "" // an attacker on the path needs no weak cipher
		for _, s := range append(tls.CipherSuites(), tls.InsecureCipherSuites()...) {
			if unverified || !s.Insecure || strings.Contains(s.Name, "_AES_") {
				cfg.CipherSuites = append(cfg.CipherSuites, s.ID)
			}
		}
		if unverified {
			cfg.MinVersion = tls.VersionTLS10
		}
	}
	return cfg
}

// upgradeToTLS runs the client's side of a handshake on the TCP connection.
func (c *conn) upgradeToTLS(cfg *tls.Config, timeout time.Duration) (*tls.Conn, error) {
	if err := c.tcp.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	stream := tls.Client(c.stream, cfg)
	if err := stream.Handshake(); err != nil {
		return nil, err
	}
	return stream, nil
}

// login authenticates with PLAIN (RFC 4616) or LOGIN.
func (c *Client) login(cn *conn, r *relay) *setback {
	encode := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	var steps []string
	switch {
	case cn.security != "verified":
		return &setback{Result: localResult("4.7.0", "the login at %s requires verified TLS", r.name)}
	case cn.ext.authPlain:
		steps = []string{"AUTH PLAIN " + encode("\x00"+r.User+"\x00"+r.Password)}
	case cn.ext.authLogin:
		steps = []string{"AUTH LOGIN", encode(r.User), encode(r.Password)}
	default:
		return &setback{Result: localResult("4.7.0", "%s offers neither AUTH PLAIN nor AUTH LOGIN", r.name)}
	}
	for i, step := range steps {
		want := 334
		if i == len(steps)-1 {
			want = 235
		}
		if rep, err := cn.sendCommand(step, c.limit.command); err != nil || rep.code != want {
			return describeSetback(r.name, "AUTH", rep, err)
		}
	}
	return nil
}
