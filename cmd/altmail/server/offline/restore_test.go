package offline

import (
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/mailstore/body"
)

func TestCheckRoom(t *testing.T) {
	disk := body.Usage{Total: 1000, Free: 500, Spare: 300}
	for _, c := range []struct {
		needed, offloaded uint64
		hasBucket         bool
		want              string
	}{
		{300, 200, false, "<nil>"},
		{400, 0, false, "<nil>"},
		{400, 200, false, "--bucket"},
		{900, 800, true, "<nil>"},
		{900, 300, true, "500 B free"},
		{600, 0, false, "500 B free"},
	} {
		if got := fmt.Sprint(checkRoom(disk, c.needed, c.offloaded, c.hasBucket)); !strings.Contains(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
