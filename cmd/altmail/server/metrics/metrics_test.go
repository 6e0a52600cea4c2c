package metrics

import "testing"

func TestEntries(t *testing.T) {
	for _, c := range []struct{ first, last, want uint64 }{
		{0, 0, 0}, {0, 70, 0}, {1, 1, 1}, {1, 128, 128}, {65, 128, 64}, {129, 128, 0},
	} {
		if got := logLength(c.first, c.last); got != c.want {
			t.Errorf("entries %d to %d: %d, want %d", c.first, c.last, got, c.want)
		}
	}
}
