package delay

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
)

// ErrNoCaller means that the caller has closed its socket, or belongs to another user.
var ErrNoCaller = errors.New("no process holds the other end of the connection")

// CallerArgs returns the command line of the process that opened an accepted IPv4
// connection on loopback. All callers there have one address, so it looks for the owner
// of the socket in Linux's /proc.
func CallerArgs(c net.Conn) ([]string, error) {
	socket, err := findCallerSocket(c)
	if err != nil {
		return nil, err
	}
	dirs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil, err
	}
	// Processes may exit at any time, and those of other users are not readable.
	for _, dir := range dirs {
		fds, _ := os.ReadDir(dir + "/fd")
		for _, fd := range fds {
			if name, _ := os.Readlink(dir + "/fd/" + fd.Name()); name != socket {
				continue
			}
			if b, _ := os.ReadFile(dir + "/cmdline"); len(b) > 0 {
				return strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00"), nil
			}
		}
	}
	return nil, ErrNoCaller
}

// findCallerSocket returns the name of the caller's socket in /proc/PID/fd, proc(5).
func findCallerSocket(c net.Conn) (string, error) {
	ends := " " + formatAddress(c.RemoteAddr()) + " " + formatAddress(c.LocalAddr()) + " "
	// The table is read in pieces, and may omit a socket while others close.
	for range 3 {
		table, err := os.ReadFile("/proc/net/tcp")
		if err != nil {
			return "", fmt.Errorf("cannot identify the caller: %w", err)
		}
		_, rest, _ := strings.Cut(string(table), ends)
		line, _, _ := strings.Cut(rest, "\n")
		if f := strings.Fields(line); len(f) > 6 {
			return "socket:[" + f[6] + "]", nil
		}
	}
	return "", ErrNoCaller
}

// formatAddress formats an IPv4 address as /proc/net/tcp does.
func formatAddress(a net.Addr) string {
	tcp := a.(*net.TCPAddr)
	return fmt.Sprintf("%08X:%04X", binary.NativeEndian.Uint32(tcp.IP.To16()[12:]), tcp.Port)
}
