package main

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/demo"
)

// startEdited starts a demo cluster whose nodes have an edited configuration.
func (o *outside) startEdited(d *demo.Cluster, edit func(*config.Config), names ...string) {
	o.t.Helper()
	for _, name := range names {
		n, err := d.Configure(name)
		testkit.NoError(o.t, err)
		c, err := config.Load(n.Config)
		testkit.NoError(o.t, err)
		edit(c)
		b := c.Encode()
		testkit.NoError(o.t, os.WriteFile(n.Config, b, 0o600))
	}
	testkit.NoError(o.t, d.Start(len(names)))
}

// Every metric of the alert rules and the dashboard exists, and the age of backups is reported.
func TestMonitoring(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	o.startEdited(d, func(c *config.Config) { c.Provider.BackupWithin = config.Duration(time.Nanosecond) }, "node1")
	n := d.Info.Nodes[0]
	r, err := http.Get("http://" + n.Admin + "/metrics")
	testkit.NoError(t, err)
	defer r.Body.Close()
	metrics, err := io.ReadAll(r.Body)
	testkit.NoError(t, err)
	for _, file := range []string{"prometheus/alerts.yml", "grafana/dashboard.json"} {
		b, err := os.ReadFile("../../deploy/" + file)
		testkit.NoError(t, err)
		names := regexp.MustCompile(`\baltmail_\w+`).FindAllString(string(b), -1)
		if len(names) < 10 || strings.HasSuffix(file, ".json") && !json.Valid(b) {
			t.Errorf("%s is malformed", file)
		}
		for _, name := range names {
			if !strings.Contains(string(metrics), "# TYPE "+name+" ") {
				t.Errorf("%s uses the unknown metric %s", file, name)
			}
		}
	}
	credential := o.grant(d, "outside")
	before := o.ok("backup", "grant", "list", "--config", n.Config)
	o.pull(credential)
	if after := o.ok("backup", "grant", "list", "--config", n.Config); !strings.Contains(before, " never") || strings.Contains(after, " never") {
		t.Errorf("before a pull:\n%s\nafter it:\n%s", before, after)
	}
	if out, _ := o.run("cluster", "status", "--config", n.Config); !strings.Contains(out, "[backup_overdue]") || !strings.Contains(out, " ago\n") {
		t.Errorf("no warning: %s", out)
	}
}
