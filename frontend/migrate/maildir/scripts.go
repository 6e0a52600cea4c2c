package maildir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/tree"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	scriptFolder = "sieve"
	scriptSuffix = ".sieve"
	activeLink   = ".dovecot.sieve"
	namesFile    = "sieve/names.json"
	// originalScript is Dovecot's name for a script that was in the place of the link.
	originalScript = "dovecot.orig"
)

// WriteScripts writes Sieve scripts into a directory that has none. Without scripts it writes
// nothing. It uses Dovecot's layout: the files
// sieve/NAME.sieve, and a symbolic link .dovecot.sieve to the active one.
//
// A name that cannot be that of a file is replaced. The file sieve/names.json then maps
// the names of such files to the names of their scripts.
func WriteScripts(dir string, all []mailstore.Script) error {
	if len(all) == 0 {
		return nil
	}
	if err := os.Mkdir(filepath.Join(dir, scriptFolder), 0o700); err != nil {
		return err
	}
	names := map[string]string{}
	used := map[string]bool{}
	for i, s := range all {
		file := s.Name + scriptSuffix
		// Some file systems ignore case. Replaced names begin with "%".
		unusable := len(file) > 255 || strings.Contains(file, "/") || file[0] == '.' || file[0] == '%'
		if unusable || used[strings.ToLower(file)] {
			file = fmt.Sprintf("%%%d%s", i+1, scriptSuffix)
			names[file] = s.Name
		}
		used[strings.ToLower(file)] = true
		err := os.WriteFile(filepath.Join(dir, scriptFolder, file), s.Text, 0o600)
		if err != nil {
			return err
		}
		if s.Active {
			if err := os.Symlink(filepath.Join(scriptFolder, file), filepath.Join(dir, activeLink)); err != nil {
				return err
			}
		}
	}
	if len(names) == 0 {
		return nil
	}
	b, err := json.Marshal(names)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, namesFile), b, 0o600)
}

// ReadScripts returns the scripts of a directory that an untrusted user controls, and a finding
// for each one that it leaves out. It follows no link out of the directory.
func ReadScripts(dir string) (all []mailstore.Script, left []migrate.Finding, err error) {
	t, err := tree.Open(dir)
	if err != nil {
		return nil, nil, err
	}
	defer func() { err = errors.Join(err, t.Close()) }()
	if t.File != "" {
		return nil, nil, fmt.Errorf("%s is not a directory", dir)
	}
	r := &scriptReader{tree: t}
	r.readAll()
	return r.scripts, r.left, nil
}

// scriptReader collects the results of ReadScripts.
type scriptReader struct {
	tree    *tree.Tree
	scripts []mailstore.Script
	left    []migrate.Finding
}

func (r *scriptReader) readAll() {
	// Only the last part of the link's target counts. The rest may name a directory of the
	// old server.
	target, err := r.tree.Readlink(activeLink)
	if err != nil && r.hasFile(activeLink) { // a script is in the place of the link
		r.addScript(activeLink, originalScript, true)
	}
	names := r.readNames()
	found := target == ""
	for _, f := range r.listFiles() {
		name, ok := strings.CutSuffix(f.Name(), scriptSuffix)
		if !ok || f.IsDir() || name == "" || name[0] == '.' {
			continue // a Maildir++ folder or a compiled script is not a script
		}
		if real, ok := names[f.Name()]; ok {
			name = real
		}
		active := f.Name() == filepath.Base(target)
		found = found || active
		r.addScript(filepath.Join(scriptFolder, f.Name()), name, active)
	}
	if !found {
		r.leaveOut(activeLink, errors.New("the link does not name a script in "+scriptFolder))
	}
}

func (r *scriptReader) hasFile(path string) bool {
	_, err := r.tree.Lstat(path)
	return err == nil
}

// readNames returns the content of namesFile, which is optional.
func (r *scriptReader) readNames() map[string]string {
	b, err := readScript(r.tree, namesFile)
	if err != nil {
		return nil
	}
	var names map[string]string
	if err := json.Unmarshal(b, &names); err != nil {
		r.leaveOut(namesFile, errors.New("it is not valid"))
	}
	return names
}

// listFiles lists scriptFolder. It is no fault if that is absent or a regular file.
func (r *scriptReader) listFiles() []fs.FileInfo {
	files, err := r.tree.ReadDir(scriptFolder)
	if err == nil {
		return files
	}
	st, statErr := r.tree.Lstat(scriptFolder)
	isRegular := statErr == nil && st.Mode().IsRegular()
	if !isRegular && !errors.Is(statErr, fs.ErrNotExist) {
		r.leaveOut(scriptFolder, err)
	}
	return nil
}

// addScript adds the script in a file, or a finding that says why it is left out.
func (r *scriptReader) addScript(path, name string, active bool) {
	text, err := readScript(r.tree, path)
	if err != nil {
		r.leaveOut(path, err)
		return
	}
	if err := r.checkNewScript(name); err != nil {
		r.leaveOut(path, err)
		return
	}
	r.scripts = append(r.scripts, mailstore.Script{Name: name, Active: active, Text: text})
}

func (r *scriptReader) checkNewScript(name string) error {
	if len(r.scripts) >= lookup.MaxScripts {
		return fmt.Errorf("an account has at most %d scripts", lookup.MaxScripts)
	}
	if slices.ContainsFunc(r.scripts, func(s mailstore.Script) bool { return s.Name == name }) {
		return errors.New("another script has its name")
	}
	return lookup.CheckScriptName(name)
}

func (r *scriptReader) leaveOut(path string, err error) {
	r.left = append(r.left, migrate.Finding{
		Kind:   migrate.Missing,
		Reason: fmt.Sprintf("Sieve script %s: %v", path, err),
	})
}

func readScript(t *tree.Tree, path string) ([]byte, error) {
	f, _, err := t.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, lookup.MaxScriptSize+1))
	if len(b) > lookup.MaxScriptSize {
		return nil, fmt.Errorf("it has more than %d bytes", lookup.MaxScriptSize)
	}
	return b, err
}
