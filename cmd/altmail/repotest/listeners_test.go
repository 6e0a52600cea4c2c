package repotest

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// listeningFiles are the files that may open a listener, with what guards it. One that the network
// can reach must accept through package admission; see docs/design/guards.md.
var listeningFiles = map[string]string{
	"cmd/altmail/server/listeners.go": "admission, for each row of Node.listeners",
	"cluster/transport/transport.go":  "admission",
	"cmd/altmail/server/serve.go":     "loopback only, and admin.NewHTTPServer",
	"frontend/admin/server.go":        "a unix socket, and admin.NewHTTPServer",
	"frontend/session/unix.go":        "its callers, which are in this table",
	"cluster/host/ports/ports.go":     "it only looks for a free port",
	"cmd/altmail/config_check.go":     "it only looks whether a port is free",
	"cmd/altmail/setup/plan.go":       "it only looks whether a port is free",
}

func TestListenersAreGuarded(t *testing.T) {
	listens := regexp.MustCompile(`\b(net|tls|http|session)\.Listen(Config|TCP|UDP|Unix|Packet|AndServe|AndServeTLS)?[({]`)
	for _, f := range source(t) {
		if f.test || strings.HasPrefix(f.path, "bench/") || strings.HasSuffix(f.pkg, "test") {
			continue
		}
		if _, isKnown := listeningFiles[f.path]; listens.Match(f.text) != isKnown {
			t.Errorf("%s: listeningFiles must name exactly the files that open a listener, each with its guard", f.path)
		}
	}
}

func TestTestsOfGuardsExist(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, "docs/design/guards.md"))
	testkit.NoError(t, err)
	files := source(t)
	for _, name := range regexp.MustCompile(`\bTest[A-Z]\w+`).FindAllString(string(page), -1) {
		if !slices.ContainsFunc(files, func(f *file) bool { return bytes.Contains(f.text, []byte("\nfunc "+name+"(")) }) {
			t.Errorf("there is no %s", name)
		}
	}
}
