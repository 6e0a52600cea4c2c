package proxyproto

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"

	proxy "github.com/pires/go-proxyproto"
)

// maxLine is the longest header of version 1, in bytes with its CRLF.
const maxLine = 107

// readHeader reads one header. It returns the client's address, or nil if the
// connection counts as the proxy's own, and the client's bytes that it has read ahead.
func readHeader(from io.Reader) (client *net.TCPAddr, ahead []byte, err error) {
	r := bufio.NewReaderSize(from, maxLine)
	// go-proxyproto 0.15.0 refuses a line of version 1 that arrives in pieces, so buffer it.
	for n := 1; n <= maxLine; n++ {
		b, err := r.Peek(n)
		if err != nil {
			return nil, nil, err
		}
		if b[n-1] == '\n' || !bytes.HasPrefix(b, proxy.SIGV1[:min(n, len(proxy.SIGV1))]) {
			break
		}
	}
	h, err := proxy.Read(r)
	if err != nil {
		return nil, nil, err
	}
	if h.Command.IsProxy() {
		if !h.TransportProtocol.IsStream() {
			return nil, nil, errors.New("the proxied connection is not a stream")
		}
		if _, err := h.TLVs(); err != nil {
			return nil, nil, err
		}
		if source, _, ok := h.TCPAddrs(); ok {
			a := source.AddrPort()
			client = net.TCPAddrFromAddrPort(netip.AddrPortFrom(a.Addr().Unmap(), a.Port()))
		}
	}
	ahead, err = r.Peek(r.Buffered())
	return client, ahead, err
}
