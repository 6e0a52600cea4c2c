// Package ports finds loopback addresses for servers that are started for a test,
// a demo or a benchmark.
//
// Many clusters start at the same time, so another process may take a free port before
// a server listens on it, or during a restart. Each process therefore reserves whole
// blocks of ports against other users of this package until it exits.
package ports

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"time"
)

// Servers listen below the range that Linux draws clients' ports from (32768 and
// up), so that a port written into a configuration is still free at the next start.
const (
	first = 10_000
	last  = 32_000
	block = 100
	// most limits the blocks per process. Beyond it, the process reuses its ports.
	most = 40
)

var errNone = errors.New("no free loopback ports")

// own are the blocks of this process. A block is taken by listening at its first
// port.
var own pool

type pool struct {
	mu    sync.Mutex
	locks []net.Listener
	bases []int
	next  int // counts the ports of all blocks
}

// Free returns n loopback addresses, as host:port, that nobody listens at.
func Free(n int) ([]string, error) { return own.freeAddresses(n) }

func (p *pool) freeAddresses(n int) ([]string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var out []string
	for range 2 * most * block {
		if len(out) == n {
			return out, nil
		}
		if p.next == len(p.bases)*(block-1) {
			if err := p.takeBlock(); err != nil {
				return nil, err
			}
		}
		// The first port of each block is its lock.
		base := p.bases[p.next/(block-1)]
		addr := loopbackAddress(base + 1 + p.next%(block-1))
		p.next++
		if isFree(addr) {
			out = append(out, addr)
		}
	}
	return nil, errNone
}

// isFree reports whether nobody listens at addr. It connects, because a trial listener would
// outlive its Close in a child process that is between fork and exec, and block the port.
func isFree(addr string) bool {
	conn, err := net.DialTimeout("tcp", addr, time.Second)
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED)
	}
	conn.Close()
	return false
}

// takeBlock takes a further block, or begins anew with the first.
func (p *pool) takeBlock() error {
	if len(p.bases) < most {
		for range 1000 {
			base := first + block*rand.IntN((last-first)/block)
			if l, err := net.Listen("tcp", loopbackAddress(base)); err == nil {
				p.locks = append(p.locks, l)
				p.bases = append(p.bases, base)
				return nil
			}
		}
	}
	if len(p.bases) == 0 {
		return errNone
	}
	p.next = 0
	return nil
}

func loopbackAddress(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
