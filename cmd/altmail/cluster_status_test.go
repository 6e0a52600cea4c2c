package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

func TestConditionKinds(t *testing.T) {
	code := regexp.MustCompile(`^[a-z][a-z0-9]*(_[a-z]+)*$`)
	sentences := regexp.MustCompile(`^[^|\n]+\.$`)
	command := regexp.MustCompile("`(altmail|systemctl|journalctl|timedatectl|df|ss|dig)\\b")
	severities := []condition.Severity{condition.Problem, condition.Warning, condition.Note}
	for _, k := range condition.ListKinds() {
		if !code.MatchString(string(k.Code)) || !slices.Contains(severities, k.Severity) {
			t.Errorf("%s has a bad code or severity", k.Code)
		}
		if !sentences.MatchString(k.Meaning) || !sentences.MatchString(k.Remedy) {
			t.Errorf("the meaning and remedy of %s must be sentences that fit into a table", k.Code)
		}
		if !command.MatchString(k.Remedy) {
			t.Errorf("the remedy of %s names no command", k.Code)
		}
	}
}

func renderStatus(t *testing.T, r *adminpb.ClusterStatusResponse, verbose bool) string {
	t.Helper()
	var out strings.Builder
	testkit.NoError(t, printStatus(&env{stdout: &out}, r, verbose))
	return out.String()
}

func TestStatusScreen(t *testing.T) {
	r := &adminpb.ClusterStatusResponse{
		Self:    "a",
		Service: &adminpb.ServiceSummary{Text: "Mail is served."},
		Queue:   &adminpb.QueueSummary{Waiting: 3, Held: 1, OldestSeconds: 300},
		Backup:  &adminpb.BackupSummary{Pulled: true, AgeSeconds: 5 * 3600},
		Nodes: []*adminpb.NodeStatus{
			{
				Id: "a", Name: "n1", Address: "a:1", Version: "0.2.0", Reachable: true,
				Usage: &adminpb.NodeUsage{DiskFreeBytes: 20 << 30, DiskSizeBytes: 80 << 30, Clients: 7, CertificateEnd: "2000-01-31T00:00:00Z"},
				Copies: []*adminpb.CopyProgress{
					{Part: "state", DoneBytes: 1 << 20},
					{Part: "bodies", DoneBytes: 1 << 30, TotalBytes: 4 << 30, BytesPerSecond: 1 << 20, SecondsLeft: 3072},
				},
			},
			{Id: "b", Name: "n2", Address: "b:1", Version: "0.3.0", Reachable: true, Complete: true},
			{Id: "c", Name: "n3", Address: "c:1"},
		},
		Groups:     []*adminpb.GroupStatus{{Replicas: []*adminpb.ReplicaStatus{{Node: "c", Voter: true}}}},
		Conditions: []*adminpb.Condition{{Code: "x", Severity: "warning", Text: "act"}, {Code: "y", Severity: "note", Text: "wait"}},
	}
	const want = `Mail is served.

NODE  ADDRESS  STATE    DISK FREE      CLIENTS  VERSION
n1*   a:1      filling  20 GiB (25 %)  7        0.2.0
n2    b:1      up       unknown        0        0.3.0
n3    c:1      DOWN     -              -        -

Copying:      state to n1: 1.0 MiB, 0 B/s, time left unknown
Copying:      bodies to n1: 1.0 GiB of about 4.0 GiB (25 %), 1.0 MiB/s, 51 minutes left
Queue:        3 waiting, the oldest for 5 minutes; 1 held
Last backup:  5 hours ago
Certificate:  ends on 2000-01-31, in 30 days

! act [x]
wait [y]
`
	synctest.Test(t, func(t *testing.T) {
		if got := renderStatus(t, r, false); got != want {
			t.Error(got)
		}
	})
	got := strings.Join(strings.Fields(renderStatus(t, r, true)), " ")
	if !strings.Contains(got, "n3 c 0 0 -") || !strings.Contains(got, "n3 voter - ?") {
		t.Errorf("a dead node has figures: %s", got)
	}
}
