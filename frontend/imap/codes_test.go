package imap

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/imap/imapwire"
)

// untold are the response codes that a story cannot bring about, with the file
// of the test that does.
var untold = map[string]string{
	"COMPRESSIONACTIVE":    "compress_test.go",
	"INPROGRESS":           "progress_test.go",
	"INUSE":                "codes_test.go",
	"NOTIFICATIONOVERFLOW": "notify_test.go",
	"SERVERBUG":            "codes_test.go",
}

// TestAnswers checks the response to each error of the lower packages, and to unknown
// errors.
func TestAnswers(t *testing.T) {
	k := newKit(t, nil)
	for _, a := range append(slices.Clone(answers), struct {
		err  error
		code goimap.ResponseCode
		text string
	}{errors.New("something else"), "SERVERBUG", "Internal error"}) {
		var out bytes.Buffer
		s := &clientSession{srv: k.srv, w: imapwire.NewWriter(&out)}
		testkit.NoError(t, s.replyError("a", "X", fmt.Errorf("inside: %w", a.err)))
		testkit.NoError(t, s.w.Flush())
		want := "a NO " + a.text + "\r\n"
		if a.code != "" {
			want = "a NO [" + string(a.code) + "] " + a.text + "\r\n"
		}
		if out.String() != want {
			t.Errorf("%v: %q, want %q", a.err, out.String(), want)
		}
	}
}

// codesOf returns the response codes in the package's source: go-imap's constants that
// it uses, and those of codes.go.
func codesOf(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob("*.go")
	testkit.NoError(t, err)
	code := regexp.MustCompile(`goimap\.ResponseCode(?:(\w+)| = "([A-Z-]+)")`)
	var all []string
	for _, f := range files {
		if strings.HasSuffix(f, "_test.go") {
			continue
		}
		text, err := os.ReadFile(f)
		testkit.NoError(t, err)
		for _, m := range code.FindAllStringSubmatch(string(text), -1) {
			switch m[1] {
			case "NoPrivate", "TooMany": // arguments of METADATA
			case "UnknownCTE":
				all = append(all, "UNKNOWN-CTE")
			default:
				all = append(all, strings.ToUpper(m[1])+m[2])
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// TestResponseCodes: each response code that is sent is in a story.
func TestResponseCodes(t *testing.T) {
	stories, err := filepath.Glob("testdata/*.story")
	testkit.NoError(t, err)
	var reported strings.Builder
	for _, f := range stories {
		b, err := os.ReadFile(f)
		testkit.NoError(t, err)
		reported.Write(b)
	}
	codes := codesOf(t)
	if len(codes) < 30 {
		t.Errorf("only %d codes were found: %v", len(codes), codes)
	}
	t.Log(codes)
	inStories := map[string]bool{}
	for _, match := range regexp.MustCompile(`(?:OK|NO|BAD|BYE|PREAUTH) \[([^] ]+)[] ]`).FindAllStringSubmatch(reported.String(), -1) {
		inStories[match[1]] = true
	}
	for _, c := range codes {
		in := inStories[c]
		test := untold[c]
		switch {
		case in && test != "":
			t.Errorf("%s is in a story after all", c)
		case !in && test == "":
			t.Errorf("no story has %s", c)
		case test != "":
			if b, err := os.ReadFile(test); err != nil || !strings.Contains(string(b), c) {
				t.Errorf("%s does not have %s: %v", test, c, err)
			}
		}
	}
}
