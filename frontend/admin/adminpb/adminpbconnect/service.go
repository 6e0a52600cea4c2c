// Package adminpbconnect holds the client and the handler of the admin API. The command stubgen
// generates their methods from admin.proto.
package adminpbconnect

import (
	"net/http"
	"strings"

	"connectrpc.com/connect"
)

type client struct {
	http    connect.HTTPClient
	baseURL string
	options connect.ClientOption
}

// NewAdminClient returns a client for the service at baseURL, such as "http://altmail".
func NewAdminClient(httpClient connect.HTTPClient, baseURL string, options ...connect.ClientOption) AdminClient {
	return &client{
		http:    httpClient,
		baseURL: strings.TrimRight(baseURL, "/"),
		options: connect.WithClientOptions(options...),
	}
}

// NewAdminHandler returns the path at which to mount the service, and its handler.
func NewAdminHandler(service AdminHandler, options ...connect.HandlerOption) (string, http.Handler) {
	return "/" + AdminName + "/", newRoutes(service, connect.WithHandlerOptions(options...))
}

// routes has the handler of each procedure.
type routes map[string]*connect.Handler

// ServeHTTP implements http.Handler.
func (all routes) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	handler, ok := all[r.URL.Path]
	if !ok {
		http.NotFound(w, r)
		return
	}
	handler.ServeHTTP(w, r)
}
