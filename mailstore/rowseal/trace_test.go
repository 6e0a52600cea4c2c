package rowseal

import (
	"encoding/hex"
	"errors"
	"reflect"
	"testing"

	"altmail.se/altmail/mailstore"
)

var sampleEvent = mailstore.TraceEvent{
	Time: 300, Outcome: mailstore.TraceBounced, Outgoing: true, Mirror: true, Count: 2,
	Arrival: mailstore.Arrival{Service: "s", Remote: "r", From: "f", Author: "a"}, ID: "i", Node: "n", MessageHash: "m", Entry: "e", Detail: "d", To: []string{"t", "u"},
}

func TestTraceEvent(t *testing.T) {
	const golden = "010a05ac02020169016e0173017201660161016d0165016401740175"
	if got := hex.EncodeToString(encodeTrace(nil, &sampleEvent)); got != golden {
		t.Errorf("the event is %s", got)
	}
	k := newKeys(t, 1)
	sealed := k.SealTrace(&sampleEvent)
	if e, err := k.OpenTrace(sealed); err != nil || !reflect.DeepEqual(e, sampleEvent) {
		t.Errorf("got %+v, %v", e, err)
	}
	if _, err := newKeys(t, 2).OpenTrace(sealed); !errors.Is(err, mailstore.ErrDamaged) {
		t.Errorf("another account gets %v", err)
	}
}

func FuzzTraceEvent(f *testing.F) {
	f.Add(encodeTrace(nil, &sampleEvent))
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := decodeTrace(b)
		if err != nil {
			return
		}
		if again, err := decodeTrace(encodeTrace(nil, &e)); err != nil || !reflect.DeepEqual(e, again) {
			t.Errorf("%+v becomes %+v, %v", e, again, err)
		}
	})
}
