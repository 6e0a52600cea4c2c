package failover

import (
	"encoding/json"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

var (
	sickNode    = &lab.Node{Name: "node1"}
	healthyNode = &lab.Node{Name: "node2"}
	sickness    = period{node: sickNode, begin: makeTime(0), end: makeTime(45)}
)

// makeTime returns the moment so many seconds after the beginning of the failure.
func makeTime(seconds float64) time.Time {
	return time.Unix(1000, 0).Add(time.Duration(seconds * float64(time.Second)))
}

// makeSeries returns probes that take 0.1 s, but those between from and to take 1 s and end with err.
func makeSeries(kind string, n *lab.Node, from, to float64, err error) *series {
	s := &series{kind: kind, node: n}
	for at := -6.0; at < 50; at += 0.5 {
		x := &sample{begin: makeTime(at), end: makeTime(at + 0.1)}
		if at >= from && at < to {
			x.end = makeTime(at + 1)
			x.err = err
		}
		s.samples = append(s.samples, x)
	}
	return s
}

func TestProbeFigures(t *testing.T) {
	for _, c := range []struct {
		name, kind            string
		from, to              float64
		err                   error
		accept, usual, missed string
	}{
		{"short outage", largeMail, 0, 1, io.EOF, "1.1", "1.1", ""},
		{"long outage", largeMail, 0, 12, io.EOF, "12.1", "12.1", "accept"},
		{"outage until the end", largeMail, 0, 45, io.EOF, "> 45", "> 45", "accept latency"},
		{"late outage", largeMail, 5, 17, io.EOF, "0.1", "17.0", "accept"},
		{"slow for a while", largeMail, 0, 20, nil, "1.0", "20.0", ""},
		{"slow reads", imapRead, 0, 45, nil, "0.1", "> 45", "latency"},
		{"relapse", largeMail, 28, 33, nil, "0.1", "33.0", "latency"},
		{"a few slow probes", largeMail, 35, 37, nil, "0.1", "0.1", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			row := Row{Acknowledged: 1}
			err := row.addProbes([]*series{
				makeSeries(smallMail, sickNode, 0, 45, io.EOF),
				makeSeries(smallMail, healthyNode, 0, 0, nil),
				makeSeries(c.kind, healthyNode, c.from, c.to, c.err),
			}, sickness)
			testkit.NoError(t, err)
			got := []string{row.Accept.String(), row.Usual.String(), strings.Join(row.listMisses(), " ")}
			if want := []string{c.accept, c.usual, c.missed}; !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestFailingBaseline(t *testing.T) {
	err := new(Row).addProbes([]*series{makeSeries(imapRead, healthyNode, -6, 50, io.EOF)}, sickness)
	if err == nil {
		t.Error("failed probes count as the usual latency")
	}
}

func TestCrowdFigures(t *testing.T) {
	session := func(n *lab.Node, from, to float64) period {
		return period{node: n, begin: makeTime(from), end: makeTime(to)}
	}
	never := Wait{Seconds: 45, Never: true}
	for name, c := range map[string]struct {
		member member
		want   Row
	}{
		"moves": {
			member{sessions: []period{session(sickNode, -9, 12), session(healthyNode, 14, 46)}, noticed: []time.Time{makeTime(14)}},
			Row{Left: Wait{Seconds: 14}, Unnoticed: 9},
		},
		"stays": {
			member{sessions: []period{session(sickNode, -9, 46)}},
			Row{Left: never, Stayed: 1, Unnoticed: 40},
		},
		"is refused": {
			member{sessions: []period{session(sickNode, -9, 1)}, refusals: []refusal{{healthyNode, makeTime(2)}, {sickNode, makeTime(4)}}},
			Row{Left: never, Unnoticed: 40, Refused: 1, RefusedAtSick: 1},
		},
		"is dropped by a healthy node": {
			member{sessions: []period{session(healthyNode, -9, 8), session(healthyNode, 9, 46)}, noticed: []time.Time{makeTime(5)}},
			Row{Dropped: 1},
		},
	} {
		var got Row
		got.addCrowd([]*member{&c.member}, map[lab.Account][]receipt{{}: {{at: makeTime(5)}}}, sickness)
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("a client that %s:\n got %+v\nwant %+v", name, got, c.want)
		}
	}
}

func TestKeepIntact(t *testing.T) {
	messages := []client.Fetched{{Data: client.Octets("whole", 400)}, {Data: client.Octets("cut", 400)[:300]}}
	got := keepIntact([]receipt{{name: "cut"}, {name: "whole"}, {name: "missing"}}, messages)
	if !slices.Equal(got, []receipt{{name: "whole"}}) {
		t.Errorf("intact are %v", got)
	}
}

func TestObserver(t *testing.T) {
	parse := func(leader, term, warning string) *status {
		text := `{"nodes":[{"id":"a","name":"node1"}],"groups":[{"leader":"` + leader + `","term":"` + term + `"}],"warnings":["` + warning + `"]}`
		var s status
		testkit.NoError(t, json.Unmarshal([]byte(text), &s))
		return &s
	}
	o := newObserver(parse("a", "2", "node1 takes 1.5s"))
	o.addStatus(parse("", "4", "node1 takes 20ms"), 1)
	o.addStatus(parse("a", "4", "node2 takes 1s"), 2)
	want := Observed{
		Elections:  2,
		Leaders:    []NewLeader{{At: 2, Term: 4, Node: "node1"}},
		Complaints: []Complaint{{At: 2, Text: "node2 takes 1s"}},
	}
	if !reflect.DeepEqual(o.Observed, want) {
		t.Errorf("got %+v, want %+v", o.Observed, want)
	}
}
