package boundary

import "net/http"

// WrapHandler gives each request of h a boundary. After a panic the connection is cut, because
// a part of the response may have been sent. Clients take that for a temporary failure.
func WrapHandler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			value := recover()
			if value == nil {
				return
			}
			if value != http.ErrAbortHandler {
				Report(HTTP, Describe(value))
			}
			// Package http would log any other value.
			panic(http.ErrAbortHandler)
		}()
		h.ServeHTTP(w, r)
	})
}
