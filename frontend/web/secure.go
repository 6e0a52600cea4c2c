package web

import (
	"cmp"
	"net"
	"net/http"
	"net/netip"
	"strings"
)

// HandleSecure serves the paths below a prefix, but only by HTTPS, because they take secrets.
// The handler finds the client's address in RemoteAddr.
func (s *Server) HandleSecure(prefix string, h http.Handler) {
	s.mux.HandleFunc(prefix, func(w http.ResponseWriter, r *http.Request) {
		secure := r.TLS != nil
		if client, ok := s.findForwardedClient(r); ok {
			r = r.Clone(r.Context())
			r.RemoteAddr = netip.AddrPortFrom(client, 0).String()
			secure = r.Header.Get("X-Forwarded-Proto") == "https"
		}
		switch {
		case secure:
			w.Header().Set("Strict-Transport-Security", "max-age=31536000") // a year (RFC 6797)
			h.ServeHTTP(w, r)
		case r.Method == http.MethodGet && !isLoopback(r) && !isUnixSocket(r): // behind a proxy, a redirect could loop
			host := cmp.Or(s.cfg.Settings().Provider.MailHost, s.cfg.Host)
			http.Redirect(w, r, "https://"+host+r.URL.EscapedPath(), http.StatusFound)
		default:
			http.Error(w, "This page needs HTTPS. If the address begins with https, "+
				"the operator must set web.behind_proxy.", http.StatusForbidden)
		}
	})
}

func isLoopback(r *http.Request) bool {
	peer, err := netip.ParseAddrPort(r.RemoteAddr)
	return err == nil && peer.Addr().IsLoopback()
}

func isUnixSocket(r *http.Request) bool {
	_, ok := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
	return ok
}

// isFromProxy reports whether a request comes from the web server on this host. Every local user
// can connect to loopback, but the permissions of a socket's directory can keep them out.
func (s *Server) isFromProxy(r *http.Request) bool {
	if s.cfg.ProxySocket {
		return isUnixSocket(r)
	}
	return isLoopback(r)
}

// findForwardedClient returns the address that a web server on this host has appended to the
// request. The client may have written the earlier ones.
func (s *Server) findForwardedClient(r *http.Request) (netip.Addr, bool) {
	if !s.cfg.BehindProxy || !s.isFromProxy(r) {
		return netip.Addr{}, false
	}
	all := strings.Join(r.Header.Values("X-Forwarded-For"), ",")
	client, err := netip.ParseAddr(strings.TrimSpace(all[strings.LastIndex(all, ",")+1:]))
	return client, err == nil
}
