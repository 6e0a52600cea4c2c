#!/usr/bin/env bash
# mpop 1.4.18 (GnuTLS 3.7.9) loses 40 ms in each TLS 1.3 handshake with a server that uses
# Go's crypto/tls (1.26) on Linux, although Go turns Nagle's algorithm off on its side.
#
# GnuTLS writes the dummy ChangeCipherSpec (RFC 8446 appendix D.4) as soon as it has read the
# ServerHello, and Finished in a later write. mpop leaves Nagle's algorithm on, so Finished
# waits for the ACK of the first write. The server has nothing to send and delays that ACK.
# The wait disappears if the server sets TCP_QUICKACK after its writes, or with TLS 1.2.
#
# Output seen (the shortest of nine handshakes, as the server measures it):
#   TLS 1.3: waits
#   TLS 1.3 with TCP_QUICKACK: does not wait
#   TLS 1.2: does not wait
#
# It needs Debian 12 with the libraries of mpop, Go and OpenSSL, and fails if the behaviour
# changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq mpop=1.4.18-1 2>/dev/null
dpkg -x mpop_*.deb mpop
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout key -out cert 2>/dev/null

cat >main.go <<'GO'
package main

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net"
	"os/exec"
	"syscall"
	"time"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

type quickConn struct{ *net.TCPConn }

func (c quickConn) Write(p []byte) (int, error) {
	n := must(c.TCPConn.Write(p))
	return n, must(c.SyscallConn()).Control(func(fd uintptr) {
		must(0, syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_QUICKACK, 1))
	})
}

func timeHandshakes(name string, version uint16, quick bool) {
	cfg := &tls.Config{Certificates: []tls.Certificate{must(tls.LoadX509KeyPair("cert", "key"))}, MaxVersion: version}
	l, shortest := must(net.Listen("tcp", "127.0.0.1:0")), time.Hour
	for range 9 {
		client := exec.Command("mpop/usr/bin/mpop", "--serverinfo", "--host=127.0.0.1", fmt.Sprint("--port=", l.Addr().(*net.TCPAddr).Port),
			"--tls=on", "--tls-starttls=off", "--tls-certcheck=off")
		must(0, client.Start())
		raw := must(l.Accept())
		if quick {
			raw = quickConn{raw.(*net.TCPConn)}
		}
		c, start := tls.Server(raw, cfg), time.Now()
		must(0, c.Handshake())
		shortest = min(shortest, time.Since(start))
		must(fmt.Fprint(c, "+OK\r\n"))
		for lines := bufio.NewScanner(c); lines.Scan(); {
			must(fmt.Fprint(c, map[string]string{"CAPA": "+OK\r\nUSER\r\n.\r\n", "QUIT": "+OK\r\n"}[lines.Text()]))
		}
		must(0, client.Wait())
	}
	fmt.Printf("%s: %s\n", name, map[bool]string{true: "waits", false: "does not wait"}[shortest >= 40*time.Millisecond])
}

func main() {
	timeHandshakes("TLS 1.3", tls.VersionTLS13, false)
	timeHandshakes("TLS 1.3 with TCP_QUICKACK", tls.VersionTLS13, true)
	timeHandshakes("TLS 1.2", tls.VersionTLS12, false)
}
GO
go run main.go | tee got
diff - got <<'WANT'
TLS 1.3: waits
TLS 1.3 with TCP_QUICKACK: does not wait
TLS 1.2: does not wait
WANT
