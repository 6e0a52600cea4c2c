package member

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
)

type fakeGauges struct{ fetched, calls uint64 }

func (*fakeGauges) MeasureUsage() Usage { return Usage{} }

func (g *fakeGauges) MeasureBodies() (held, missing, fetched uint64) {
	g.calls++
	return g.fetched, 1e6 - g.fetched, g.fetched
}

func (*fakeGauges) EstimateState(g cluster.GroupID) (uint64, error) { return 100 * uint64(g), nil }

func TestCopyRates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var meter copyMeter
		var gauges fakeGauges
		groups := []GroupReport{{Complete: true}}
		// copyFor polls twice a second.
		copyFor := func(seconds int, rate uint64) (last Copies) {
			for range seconds {
				<-time.After(time.Second)
				gauges.fetched += rate
				groups[0].Fetched += 2 * rate
				meter.measureCopies(groups, &gauges)
				last = meter.measureCopies(groups, &gauges)
			}
			return last
		}
		if got := copyFor(5, 0); got != (Copies{}) || gauges.calls != 0 {
			t.Errorf("a complete node has %+v after %d measurements", got, gauges.calls)
		}
		groups[0].Complete = false
		want := Copies{StateRate: 2000, BodyRate: 1000, BodiesHeld: 100_000, BodiesMissing: 900_000}
		if got := copyFor(100, 1000); got != want || gauges.calls != 100 {
			t.Errorf("%+v after %d measurements", got, gauges.calls)
		}
		groups[0].Fetched = 0
		if got := copyFor(2, 10); got.StateRate != 20 {
			t.Errorf("after the state began again: %+v", got)
		}
		if got := copyFor(61, 0); got.StateRate+got.BodyRate != 0 {
			t.Errorf("after a stall: %+v", got)
		}
	})
}

func TestFetchStateSize(t *testing.T) {
	m := &Manager{Config: Config{Gauges: &fakeGauges{}}}
	size, err := m.FetchStateSize(t.Context(), m.Self, []cluster.GroupID{1, 3})
	if size != 400 || err != nil {
		t.Errorf("%d, %v", size, err)
	}
}

func TestStatusFieldsGolden(t *testing.T) {
	got, err := json.Marshal(NodeReport{
		Groups:     []GroupReport{{Alarm: "a", AlarmCode: "b", Fetched: 1}},
		Conditions: []condition.Condition{condition.DiskFull.New("s", "t")},
		Usage:      &Usage{DiskFree: 1, DiskSize: 2, Clients: 3, CertificateEnd: time.Unix(0, 0).UTC()},
		Copies:     Copies{StateRate: 1, BodyRate: 2, BodiesHeld: 3, BodiesMissing: 4},
	})
	const want = `"alarm":"a","alarm_code":"b","fetched":1}],` +
		`"conditions":[{"code":"disk_full","severity":"problem","subject":"s","text":"t"}],` +
		`"usage":{"disk_free":1,"disk_size":2,"clients":3,"certificate_end":"1970-01-01T00:00:00Z"},` +
		`"copies":{"state_rate":1,"body_rate":2,"bodies_held":3,"bodies_missing":4}}`
	if err != nil || !strings.HasSuffix(string(got), want) {
		t.Errorf("%s, %v", got, err)
	}
}
