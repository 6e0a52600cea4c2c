package repo

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// Versioned is a Storage that may keep removed and replaced files, as a bucket with versioning does.
type Versioned interface {
	Storage
	// KeepsVersions reports whether it is known to keep them. The other methods need that.
	KeepsVersions(ctx context.Context) (bool, error)
	// ListVersions returns the versions of the files whose names begin with prefix, newest first.
	ListVersions(ctx context.Context, prefix string) (map[string][]FileVersion, error)
	// ReadVersion returns the content of a version.
	ReadVersion(ctx context.Context, name, version string) ([]byte, error)
	// RemoveVersion removes a version for good. The one before it takes its place.
	RemoveVersion(ctx context.Context, name, version string) error
}

// FileVersion is a content that a file has or had, or the marker of its removal.
type FileVersion struct {
	ID       string
	Size     int64
	Time     time.Time
	IsMarker bool
}

// findVersions returns st if it keeps versions, and otherwise nil.
func findVersions(ctx context.Context, st Storage) (Versioned, error) {
	v, ok := st.(Versioned)
	if !ok {
		return nil, nil
	}
	keeps, err := v.KeepsVersions(ctx)
	if err != nil || !keeps {
		return nil, err
	}
	return v, nil
}

// explainNoConfig returns the error for a place without the file "repo". That is ErrDeleted if it
// had one, because a pull that began anew there would hide the loss until it is final.
func explainNoConfig(ctx context.Context, st Storage) error {
	v, err := findVersions(ctx, st)
	if err != nil {
		return err
	}
	if v != nil {
		files, err := v.ListVersions(ctx, configName)
		if err != nil && !errors.Is(err, ErrDenied) {
			return err
		}
		if len(listContents(files[configName], time.Time{})) > 0 {
			return fmt.Errorf("%s: %w", st, ErrDeleted)
		}
	}
	return fmt.Errorf("%w: %s", ErrNoRepo, st)
}

// listContents returns the versions that can be a file of a repository. Unless before is zero,
// they must be older than that.
func listContents(versions []FileVersion, before time.Time) []FileVersion {
	return slices.DeleteFunc(slices.Clone(versions), func(v FileVersion) bool {
		isTooNew := !before.IsZero() && !v.Time.Before(before)
		return v.IsMarker || isTooNew || v.Size > maxSnapshot
	})
}

// Undeleted is the result of Undelete, in files.
type Undeleted struct {
	Deleted     int `json:"deleted"`     // and now back
	Overwritten int `json:"overwritten"` // and now as before
	Hidden      int `json:"hidden"`      // because they are too new
}

// parallelUndeletes is how many files Undelete works on at once. It may hold each in memory.
const parallelUndeletes = 8

// Undelete brings back each deleted or overwritten file of which st still has a version, also those
// that a prune has removed, and rebuilds the index. Unless before is zero, it hides the files that
// were added from then on. It destroys no content, so it may be repeated with another time.
func Undelete(ctx context.Context, st Storage, before time.Time, reportProgress func(done, all int)) (_ Undeleted, err error) {
	v, err := findVersions(ctx, st)
	if err != nil {
		return Undeleted{}, err
	}
	if v == nil {
		return Undeleted{}, fmt.Errorf("%s: %w", st, ErrNoVersions)
	}
	release, err := st.Lock(ctx)
	if err != nil {
		return Undeleted{}, err
	}
	defer func() { err = errors.Join(err, release()) }()

	u := &undeleter{st: v, before: before}
	if err := u.restoreFiles(ctx, reportProgress); err != nil {
		return Undeleted{}, err
	}
	r, err := Open(ctx, st, ByGroup)
	if err != nil {
		return Undeleted{}, err
	}
	w := &Writer{Repo: r}
	// A prune can do without this file, but not with an unreadable one.
	if err := w.removeIfPresent(ctx, replacedName); err != nil {
		return Undeleted{}, err
	}
	return u.result, w.rewriteIndex(ctx)
}

// undeleter is one run of Undelete.
type undeleter struct {
	st     Versioned
	before time.Time

	mu     sync.Mutex
	result Undeleted
}

// restoreFiles restores all files but the index. The file "repo" comes last, so that a deleted
// repository does not open before it is complete.
func (u *undeleter) restoreFiles(ctx context.Context, reportProgress func(done, all int)) error {
	files, err := u.st.ListVersions(ctx, "")
	if err != nil {
		return err
	}
	if len(listContents(files[configName], u.before)) == 0 {
		return fmt.Errorf("%w: %s has no version of one that is old enough", ErrNoRepo, u.st)
	}
	workers, workCtx := errgroup.WithContext(ctx)
	workers.SetLimit(parallelUndeletes)
	for i, name := range slices.Sorted(maps.Keys(files)) {
		folder, _, _ := strings.Cut(name, "/")
		if folder == packFolder || folder == snapshotFolder || name == unusedName {
			workers.Go(func() error { return u.restoreFile(workCtx, name, files[name]) })
		}
		reportProgress(i+1, len(files))
	}
	if err := workers.Wait(); err != nil {
		return err
	}
	return u.restoreFile(ctx, configName, files[configName])
}

// restoreFile makes the genuine version of a file the current one.
func (u *undeleter) restoreFile(ctx context.Context, name string, versions []FileVersion) error {
	contents := listContents(versions, u.before)
	if len(contents) == 0 {
		if versions[0].IsMarker {
			return nil
		}
		u.countFile(&u.result.Hidden)
		return u.st.Remove(ctx, name)
	}
	genuine, err := u.chooseVersion(ctx, name, contents)
	if err != nil {
		return err
	}
	newer := versions[:slices.Index(versions, genuine)]
	if len(newer) == 0 {
		return nil
	}
	if slices.ContainsFunc(newer, func(v FileVersion) bool { return !v.IsMarker }) {
		return u.copyVersion(ctx, name, genuine, versions[0])
	}
	for _, marker := range newer {
		if err := u.st.RemoveVersion(ctx, name, marker.ID); err != nil {
			return err
		}
	}
	u.countFile(&u.result.Deleted)
	return nil
}

// copyVersion writes the genuine content of a file again, unless an earlier run has done so. The
// version that has replaced it is locked like any other, and cannot be removed.
func (u *undeleter) copyVersion(ctx context.Context, name string, genuine, current FileVersion) error {
	data, err := u.st.ReadVersion(ctx, name, genuine.ID)
	if err != nil {
		return err
	}
	if current.Size == genuine.Size && compareFile(ctx, u.st, name, [][]byte{data}) == nil {
		return nil
	}
	u.countFile(&u.result.Overwritten)
	return writeChecked(ctx, u.st, name, true, data)
}

func (u *undeleter) countFile(counter *int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	*counter++
}

// chooseVersion returns the oldest content that fits the file's name, or else the oldest one. It
// thus seldom reads a thief's versions, which may be huge, or encrypted so that the server refuses
// to send them. Only the file "unused" changes, so there the newest one that fits is right.
func (u *undeleter) chooseVersion(ctx context.Context, name string, contents []FileVersion) (FileVersion, error) {
	oldest := contents[len(contents)-1]
	if len(contents) == 1 {
		return oldest, nil
	}
	candidates := slices.Backward(contents)
	if name == unusedName {
		candidates = slices.All(contents)
	}
	var unreadErr error
	for _, v := range candidates {
		data, err := u.st.ReadVersion(ctx, name, v.ID)
		if err != nil {
			unreadErr = err
		} else if fitsName(name, data) {
			return v, nil
		}
	}
	return oldest, unreadErr // the genuine version may be one that was not read
}

// packNamesPattern matches a file that lists packs.
var packNamesPattern = regexp.MustCompile(`^([0-9a-f]{64}\n)+$`)

// fitsName reports whether data can be the content of a file.
func fitsName(name string, data []byte) bool {
	switch {
	case name == configName:
		_, err := parseConfig(name, data)
		return err == nil
	case name == unusedName:
		return packNamesPattern.Match(data)
	case strings.HasPrefix(name, packFolder+"/"):
		return name == packName(sha256.Sum256(data))
	}
	s, err := decodeSnapshot(data)
	return err == nil && name == snapshotName(s)
}

// ListFiles returns the names of the files that hold the backups in st.
func ListFiles(ctx context.Context, st Storage) ([]string, error) {
	names := []string{configName}
	for _, folder := range []string{packFolder, indexFolder, snapshotFolder} {
		files, err := st.List(ctx, folder)
		if err != nil {
			return nil, err
		}
		for _, f := range files {
			names = append(names, folder+"/"+f.Name)
		}
	}
	return names, nil
}
