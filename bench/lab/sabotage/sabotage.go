// Package sabotage holds seeded bugs: deliberate defects that the fault harness
// and the simulation must detect. They are patches, applied through the go
// command's -overlay flag, so production code contains none of them.
//
// To add one, edit the code, save "git diff -U1" as NAME.patch in this directory
// below a line that describes the bug, and undo the edit. Line numbers are
// ignored: the old lines of each hunk must occur exactly once in their file.
package sabotage

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

//go:embed *.patch
var patches embed.FS

// Overlay writes the files that the named bug changes into dir and returns the
// argument for -overlay. The working directory must be inside the module.
func Overlay(ctx context.Context, dir, name string) (string, error) {
	mod, err := exec.CommandContext(ctx, "go", "env", "GOMOD").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOMOD: %w", err)
	}
	root := filepath.Dir(strings.TrimSpace(string(mod)))
	files, err := patchedFiles(os.DirFS(root), name)
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for path, text := range files {
		to := filepath.Join(dir, fmt.Sprintf("%s-%d.go", name, len(replace)))
		if err := os.WriteFile(to, []byte(text), 0o600); err != nil {
			return "", err
		}
		replace[filepath.Join(root, path)] = to
	}
	b, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, name+".json")
	return overlay, os.WriteFile(overlay, b, 0o600)
}

// patchedFiles returns the new contents of the files that the named bug changes.
func patchedFiles(root fs.FS, name string) (map[string]string, error) {
	patch, err := patches.ReadFile(name + ".patch")
	if err != nil {
		return nil, err
	}
	files, err := applyDiff(root, string(patch))
	if err != nil {
		return nil, fmt.Errorf("update bench/lab/sabotage/%s.patch: %w", name, err)
	}
	return files, nil
}

// applyDiff applies a unified diff in memory and returns the changed files by path.
func applyDiff(root fs.FS, patch string) (map[string]string, error) {
	files := map[string]string{}
	for _, section := range strings.Split("\n"+patch, "\n--- ")[1:] {
		hunks := strings.Split(section, "\n@@")
		from, path, ok := strings.Cut(hunks[0], "\n+++ b/")
		if _, twice := files[path]; !ok || twice || len(hunks) == 1 {
			return nil, fmt.Errorf("malformed or repeated file header %q", hunks[0])
		}
		text := "\n" // so that a match can only begin at the start of a line
		if from != "/dev/null" {
			b, err := fs.ReadFile(root, path)
			if err != nil {
				return nil, err
			}
			text += string(b)
		}
		for _, hunk := range hunks[1:] {
			before, after := hunkSides(hunk)
			if n := strings.Count(text, before); n != 1 {
				return nil, fmt.Errorf("%s has these lines %d times, not once:%s", path, n, before)
			}
			text = strings.Replace(text, before, after, 1)
		}
		files[path] = text[1:]
	}
	if len(files) == 0 {
		return nil, errors.New("the patch changes no file")
	}
	return files, nil
}

// hunkSides returns the old and the new lines of a hunk, each after a newline.
func hunkSides(hunk string) (before, after string) {
	before, after = "\n", "\n"
	for _, line := range strings.Split(hunk, "\n")[1:] {
		if strings.IndexAny(line, " -") == 0 {
			before += line[1:] + "\n"
		}
		if strings.IndexAny(line, " +") == 0 {
			after += line[1:] + "\n"
		}
	}
	return before, after
}
