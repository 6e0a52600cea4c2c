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
		if len(file) > 255 || strings.Contains(file, "/") || file[0] == '.' || file[0] == '%' || used[strings.ToLower(file)] {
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
	leave := func(path string, err error) {
		left = append(left, migrate.Finding{
			Kind:   migrate.Missing,
			Reason: fmt.Sprintf("Sieve script %s: %v", path, err),
		})
	}
	add := func(path, name string, active bool) {
		text, err := readScript(t, path)
		switch {
		case err != nil:
		case len(all) >= lookup.MaxScripts:
			err = fmt.Errorf("an account has at most %d scripts", lookup.MaxScripts)
		case slices.ContainsFunc(all, func(s mailstore.Script) bool { return s.Name == name }):
			err = errors.New("another script has its name")
		default:
			err = lookup.CheckScriptName(name)
		}
		if err != nil {
			leave(path, err)
			return
		}
		all = append(all, mailstore.Script{Name: name, Active: active, Text: text})
	}

	// Only the last part of the link's target counts. The rest may name a directory of the
	// old server.
	target, err := t.Readlink(activeLink)
	if _, lerr := t.Lstat(activeLink); err != nil && lerr == nil {
		add(activeLink, originalScript, true)
	}
	names := map[string]string{}
	if b, err := readScript(t, namesFile); err == nil && json.Unmarshal(b, &names) != nil {
		leave(namesFile, errors.New("it is not valid"))
	}
	files, err := t.ReadDir(scriptFolder)
	if st, lerr := t.Lstat(scriptFolder); err != nil && !errors.Is(lerr, fs.ErrNotExist) && (lerr != nil || !st.Mode().IsRegular()) {
		leave(scriptFolder, err)
	}
	found := target == ""
	for _, f := range files {
		// A Maildir++ folder or a compiled script is not a script.
		if name, ok := strings.CutSuffix(f.Name(), scriptSuffix); ok && !f.IsDir() && name != "" && name[0] != '.' {
			if real, ok := names[f.Name()]; ok {
				name = real
			}
			active := f.Name() == filepath.Base(target)
			found = found || active
			add(filepath.Join(scriptFolder, f.Name()), name, active)
		}
	}
	if !found {
		leave(activeLink, errors.New("the link does not name a script in "+scriptFolder))
	}
	return all, left, nil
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
