package ports

import (
	"net"
	"os/exec"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// Two processes never get the same port, though none of them listens yet.
func TestApart(t *testing.T) {
	var a, b pool
	defer a.close()
	defer b.close()
	given := map[string]bool{}
	for range 60 {
		for _, p := range []*pool{&a, &b} {
			addrs, err := p.freeAddresses(8)
			testkit.NoError(t, err)
			for _, addr := range addrs {
				if given[addr] {
					t.Fatalf("%s was given out before", addr)
				}
				given[addr] = true
			}
		}
	}
}

// A process that needs very many ports reuses its free ones.
func TestAgain(t *testing.T) {
	var p pool
	defer p.close()
	one, err := p.freeAddresses(1)
	testkit.NoError(t, err)
	l, err := net.Listen("tcp", one[0])
	testkit.NoError(t, err)
	defer l.Close()
	for range 2 * most {
		addrs, err := p.freeAddresses(block)
		testkit.NoError(t, err)
		for _, addr := range addrs {
			if addr == one[0] {
				t.Fatalf("%s has a server", addr)
			}
		}
	}
	if len(p.bases) > most {
		t.Errorf("%d blocks", len(p.bases))
	}
}

func (p *pool) close() {
	for _, l := range p.locks {
		l.Close()
	}
}

// TestFreeWhileProcessesStart checks that a port can be used at once, although a child process
// holds a copy of every descriptor between its fork and its exec.
func TestFreeWhileProcessesStart(t *testing.T) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for range 200 {
			if err := exec.Command("true").Run(); err != nil {
				t.Error(err)
				return
			}
		}
	}()
	defer func() { <-done }()

	var p pool
	defer p.close()
	for range 2000 { // fewer than a pool holds, so no port is used twice
		addrs, err := p.freeAddresses(1)
		testkit.NoError(t, err)
		l, err := net.Listen("tcp", addrs[0])
		testkit.NoError(t, err)
		l.Close()
	}
}
