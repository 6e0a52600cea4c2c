package capacity

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

func TestWriteWatcher(t *testing.T) {
	dir := t.TempDir()
	segment, temp := filepath.Join(dir, "segment"), filepath.Join(dir, "temp")
	w := &writeWatcher{dir: dir}
	defer w.close()
	write := func(path string, n int) error { return os.WriteFile(path, make([]byte, n), 0o600) }
	for _, step := range []struct {
		name    string
		do      func() error
		written int64
		changed bool
	}{
		{"new file", func() error { return write(segment, 1000) }, 1000, true},
		{"nothing", func() error { return nil }, 1000, false},
		{"copy begins", func() error { return write(temp, 100) }, 1100, true},
		{"copy grows and replaces the file", func() error { testkit.NoError(t, write(temp, 900)); return os.Rename(temp, segment) }, 1900, true},
		{"grows and is removed", func() error { testkit.NoError(t, write(segment, 950)); return os.Remove(segment) }, 1950, true},
		{"same name again", func() error { return write(segment, 50) }, 2000, true},
		{"modified in place", func() error { return os.Chtimes(segment, time.Time{}, time.Unix(1, 0)) }, 2000, true},
	} {
		testkit.NoError(t, step.do())
		changed, err := w.scanFiles()
		testkit.NoError(t, err)
		if w.written != step.written || changed != step.changed {
			t.Fatalf("%s: %d bytes, changed %v", step.name, w.written, changed)
		}
	}
	if len(w.files) != 1 {
		t.Errorf("%d files are open, want 1", len(w.files))
	}
}

func TestBucketStatus(t *testing.T) {
	const group = `{"local_bodies": "3", "offloaded_bodies": 4, "offloaded_bytes": "5", "backlog_bodies": "0"}`
	sum, err := parseBucketStatus([]byte(`{"attached": true, "groups": [` + group + `,` + group + `]}`))
	if err != nil || sum["local_bodies"] != 6 || sum["offloaded_bodies"] != 8 {
		t.Errorf("got %v, %v", sum, err)
	}
	for _, bad := range []string{`{"attached": false}`, `{"attached": true, "groups": [{"local_bodies": 1}]}`} {
		if _, err := parseBucketStatus([]byte(bad)); err == nil {
			t.Errorf("%s is accepted", bad)
		}
	}
}

func TestResultFiles(t *testing.T) {
	r := &Result{Points: []*Point{
		{Messages: 1000, Figures: Figures{erasureBytes: 0.2, memory: 100}},
		{Messages: 10000, Figures: Figures{erasureBytes: 50, rateStopped: 600}},
	}}
	var b bytes.Buffer
	testkit.NoError(t, r.Text(&b))
	for _, want := range []string{`erase 100 messages +0.200 +50.0`, `memory +100 +–`, `stopped +– +600`} {
		if !regexp.MustCompile(want).Match(b.Bytes()) {
			t.Errorf("no line matches %q:\n%s", want, &b)
		}
	}
	dir := t.TempDir()
	testkit.NoError(t, r.WriteFiles(dir))
	svg, err := os.ReadFile(filepath.Join(dir, "growth.svg"))
	testkit.NoError(t, err)
	if !bytes.Contains(svg, []byte("resident memory")) || bytes.Contains(svg, []byte("new node")) {
		t.Error("the plot must have exactly the measured figures")
	}
}
