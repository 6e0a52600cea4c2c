package setup

import (
	"strings"
	"testing"

	"altmail.se/altmail/cmd/altmail/config"
)

func TestCheckFilterSettings(t *testing.T) {
	for name, c := range map[string]struct {
		settings  config.Junk
		isAllowed bool
	}{
		"no filter":            {config.Junk{}, true},
		"beside a milter":      {config.Junk{Milters: []string{"127.0.0.1:7357"}}, true},
		"repeated":             {config.Junk{Rspamd: filterWorker, RspamdController: filterController, OnFailure: "defer"}, true},
		"own worker":           {config.Junk{Rspamd: "127.0.0.1:11333"}, false},
		"own controller":       {config.Junk{Rspamd: filterWorker, RspamdController: "127.0.0.1:11334"}, false},
		"other nodes may stop": {config.Junk{OnFailure: "defer"}, false},
	} {
		if err := checkFilterSettings(c.settings); (err == nil) != c.isAllowed {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// TestPrepareFilter runs without the unit, so each attempt to start the filter ends in a warning.
func TestPrepareFilter(t *testing.T) {
	for name, c := range map[string]struct {
		settings            config.Junk
		isNewCluster, tries bool
	}{
		"new cluster":  {config.Junk{}, true, true},
		"joining host": {config.Junk{Rspamd: filterWorker}, false, true},
		"turned off":   {config.Junk{}, false, false},
		"own milter":   {config.Junk{Milters: []string{"127.0.0.1:7357"}}, true, false},
	} {
		var progress strings.Builder
		s := &Setup{Progress: &progress}
		s.prepareFilter(t.Context(), c.settings, c.isNewCluster)
		if strings.Contains(progress.String(), "WARNING  this node has no working spam filter") != c.tries {
			t.Errorf("%s: got %q", name, progress.String())
		}
	}
}
