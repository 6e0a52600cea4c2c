//go:build e2e

package provider

import (
	"maps"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
)

func TestOnlyAReplicaThatIsBehindAndStillLags(t *testing.T) {
	leader, stuck, slow := &lab.Node{}, &lab.Node{}, &lab.Node{}
	began := time.Now()
	later := began.Add(time.Minute)
	// The stuck node has not even heard of the new entries.
	lags := updateLags(nil, map[replica]indexes{
		{leader, "0"}: {9, 9}, {stuck, "0"}: {5, 5}, {slow, "0"}: {9, 5},
		{leader, "1"}: {3, 3}, {stuck, "1"}: {3, 3},
	}, began)
	lags = updateLags(lags, map[replica]indexes{
		{leader, "0"}: {9, 9}, {stuck, "0"}: {5, 5}, {slow, "0"}: {9, 6},
		{leader, "1"}: {3, 3}, {stuck, "1"}: {3, 3},
	}, later)
	want := map[replica]lag{{stuck, "0"}: {5, began}, {slow, "0"}: {6, later}}
	if !maps.Equal(lags, want) {
		t.Errorf("got %v, want %v", lags, want)
	}
}
