package server

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
)

// Node.cfg lacks the cluster's settings, so a shared one that is read there would never change.
func TestSharedSettingsAreNotReadFromTheFile(t *testing.T) {
	files, err := filepath.Glob("*.go")
	testkit.NoError(t, err)
	for _, file := range files {
		text, err := os.ReadFile(file)
		testkit.NoError(t, err)
		for _, m := range regexp.MustCompile(`\bn\.cfg\.(\w+)(?:\.(\w+))?`).FindAllStringSubmatch(string(text), -1) {
			outer, ok := reflect.TypeFor[config.Config]().FieldByName(m[1])
			key := outer.Tag.Get("toml")
			if ok && outer.Type.Kind() == reflect.Struct {
				inner, _ := outer.Type.FieldByName(m[2])
				key += "." + inner.Tag.Get("toml")
			}
			if s, err := config.FindSetting(key); err == nil && s.Shared && !strings.HasSuffix(file, "_test.go") {
				t.Errorf("%s reads %s; use currentConfig", file, m[0])
			}
		}
	}
}
