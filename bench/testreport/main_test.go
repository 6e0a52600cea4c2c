package main

import (
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func TestReport(t *testing.T) {
	const in = `{"Action":"build-output","Output":"c.go:1: syntax error\n"}
FAIL c [setup failed]
{"Action":"output","Package":"a","Test":"TestRoot","Output":"    a_test.go:9: needs root\n"}
{"Action":"output","Package":"b","Test":"TestGood","Output":"noise\n"}
{"Action":"output","Package":"a","Test":"TestRoot","Output":"--- SKIP: TestRoot (0.00s)\n"}
{"Action":"skip","Package":"a","Test":"TestRoot"}
{"Action":"output","Package":"b","Test":"TestBad","Output":"=== RUN   TestBad\n"}
{"Action":"output","Package":"b","Test":"TestBad","Output":"got 1, want 2\n"}
{"Action":"pass","Package":"b","Test":"TestGood","Elapsed":1.5}
{"Action":"fail","Package":"b","Test":"TestBad"}
{"Action":"output","Package":"b","Test":"TestHung","Output":"panic: test timed out\n"}
{"Action":"output","Package":"a","Output":"PASS\n"}
{"Action":"output","Package":"a","Output":"ok a\n"}
{"Action":"pass","Package":"a"}
{"Action":"output","Package":"b","Output":"FAIL b\n"}
{"Action":"fail","Package":"b"}
`
	var out, results strings.Builder
	testkit.NoError(t, writeReport(strings.NewReader(in), &out, &results))
	want := "c.go:1: syntax error\nFAIL c [setup failed]\nok a\ngot 1, want 2\npanic: test timed out\nFAIL b\n"
	if out.String() != want {
		t.Errorf("printed:\n%s", &out)
	}
	want = "skip\ta TestRoot\t0.00\ta_test.go:9: needs root\npass\tb TestGood\t1.50\t\nfail\tb TestBad\t0.00\t\n"
	if results.String() != want {
		t.Errorf("recorded:\n%s", &results)
	}
}
