package importjob

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

func TestStoredFormat(t *testing.T) {
	at := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	inbox := folder{Number: 1, UIDValidity: 7, Target: 1, Done: [][2]uint32{{1, 5}, {9, 9}}, LastDate: at.Unix()}
	r := record{
		Status: Status{Paused, ReasonFull, "imap.example.com:993", "anna", at, at, Counts{9, 5, 4, 1000, 1}},
		Work:   work{"secret", true, "TURN", 2, at, true, 3000, at, 500, true, "CREDENTIAL", 1},
		Run:    "RUN", OwesNotice: true, Starts: []time.Time{at}, Incarnation: "cluster",
		Sources:  []source{{hashName("imap.example.com anna"), "SALT", 1, map[string]folder{hashName("INBOX"): inbox}}},
		DebtEnds: at,
		Findings: findings{[]byte("\x78\x9c\x4b\x04\x00\x00\x62\x00\x62"), "- Remark.\n", 2, true},
	}
	if lines := testkit.Must(r.Findings.readOmissions()); lines != "a" {
		t.Errorf("the omissions are %q", lines)
	}
	testkit.CheckGolden(t, "testdata/record.json", append(testkit.Must(json.MarshalIndent(r, "", "\t")), '\n'))
	if origin := inbox.deriveOrigin(9); origin != 0x0001_00000009 {
		t.Errorf("the origin is %x", origin)
	}
}

func TestLargestRecordFits(t *testing.T) {
	const most = math.MaxUint32
	w := newWorld(t)
	r := record{OwesNotice: true}
	var lines []string
	for range maxOmissions {
		lines = append(lines, rand.Text()+rand.Text()+rand.Text()+rand.Text()+rand.Text())
		r.Findings.addRemark("<<<<<<<<")
	}
	testkit.NoError(t, r.Findings.setOmissions(lines))
	if !strings.HasSuffix(testkit.Must(r.Findings.readOmissions()), " more.\n") || r.Findings.MoreRemarks == 0 {
		t.Error("the lists do not say that they are cut")
	}
	for i := range 4 {
		r.chooseSource(fmt.Sprint(i), false)
		r.Sources[0].Numbered = maxFolders
		r.Sources[0].Folders = map[string]folder{}
		for j := range maxFolders {
			done := slices.Repeat([][2]uint32{{most, most}}, 4*i)
			r.Sources[0].Folders[hashName(fmt.Sprint(j))] = folder{math.MaxUint16, most, most, done, most}
		}
		r.trimSources()
		testkit.NoError(t, w.changeRecord(t.Context(), w.id, func(stored *record) error {
			*stored = r
			return nil
		}))
	}
}

func TestMistypedSourcesCostNoHistory(t *testing.T) {
	r := record{Sources: []source{{Key: "real", Numbered: 3}}}
	for i := range maxSources {
		r.chooseSource(fmt.Sprint("typo", i), false)
	}
	r.chooseSource("real", false)
	if r.Sources[0].Numbered != 3 {
		t.Errorf("the sources are %v", r.Sources)
	}
}
