package sendmail

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// Every local user can write files that the node cannot decrypt, so their place is bounded in
// size and in time. A file that finds no room is not lost.
func TestUnreadableFilesAreBounded(t *testing.T) {
	socket, p, _ := openSpool(t)
	p.EraseWithin = func() time.Duration { return time.Hour }
	dir := filepath.Join(p.Spool, unreadableDir)
	testkit.NoError(t, os.Mkdir(dir, 0o700))
	create := func(age time.Duration, size int64) string {
		path := filepath.Join(dir, fmt.Sprintf("%d-X", time.Now().Add(-age).Unix()))
		testkit.NoError(t, os.WriteFile(path, nil, 0o600))
		testkit.NoError(t, os.Truncate(path, size))
		return path
	}
	create(2*time.Hour, 1)
	recent := create(time.Minute, maxKeptBytes)
	testkit.NoError(t, p.EmptySpool(t.Context()))
	files, err := listFiles(dir)
	testkit.NoError(t, err)
	if len(files) != 1 || files[0].path != recent {
		t.Errorf("the files that remain are %v", files)
	}

	f := keepOne(t, socket)
	err = p.setAside(t.Context(), f)
	if err == nil || !strings.Contains(err.Error(), "is full") {
		t.Errorf("a full directory gives %v", err)
	}
	_, err = os.Stat(f.path)
	testkit.NoError(t, err)
}
