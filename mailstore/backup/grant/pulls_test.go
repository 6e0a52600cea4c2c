package grant

import (
	"encoding/json"
	"testing"
	"time"
)

func TestPulls(t *testing.T) {
	var p Pulls
	now := time.Unix(100, 0)
	unknown := p.Age(now)
	p.Since = 10
	never := p.Age(now)
	p.Note("a", time.Unix(70, 0))
	p.Note("b", time.Unix(40, 0))
	if unknown != 0 || never != 90*time.Second || p.Age(now) != 30*time.Second {
		t.Errorf("ages %s, %s, %s", unknown, never, p.Age(now))
	}
	if b, err := json.Marshal(p); err != nil || string(b) != `{"since":10,"last":{"a":70,"b":40}}` {
		t.Errorf("%s, %v", b, err)
	}
}
