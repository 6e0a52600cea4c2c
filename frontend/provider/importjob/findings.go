package importjob

import (
	"bytes"
	"compress/zlib"
	"encoding/base64"
	"fmt"
	"io"
	"strings"
)

const (
	// These bound findings.Omissions and findings.Remarks, in bytes.
	maxOmissionBytes = 48 << 10
	maxRemarkBytes   = 12 << 10
	// escapeBytes is the most JSON that one byte of a string needs.
	escapeBytes = 6
)

// findings is what the last mail of an import lists. It is stored until that is sent, because an
// import has many turns and may fail between them. The JSON is frozen.
type findings struct {
	// Omissions has the lines for Counts.LeftOut, compressed with zlib.
	Omissions []byte `json:"omissions,omitempty"`
	// Remarks has a line for each doubt about a copy. MoreRemarks counts those that had no room.
	Remarks      string `json:"remarks,omitempty"`
	MoreRemarks  int    `json:"more_remarks,omitempty"`
	LostKeywords bool   `json:"lost_keywords,omitempty"`
}

// measureJSON returns a bound on the JSON of the lists, in bytes.
func (f *findings) measureJSON() int {
	return base64.StdEncoding.EncodedLen(len(f.Omissions)) + escapeBytes*len(f.Remarks)
}

func (f *findings) addRemark(line string) {
	if len(f.Remarks)+len(line) > maxRemarkBytes {
		f.MoreRemarks++
		return
	}
	f.Remarks += line
}

// setOmissions stores lines. If they name too many different folders to fit, the last are only counted.
func (f *findings) setOmissions(lines []string) error {
	for n := len(lines); ; n /= 2 {
		var packed bytes.Buffer
		w := zlib.NewWriter(&packed)
		if _, err := io.WriteString(w, strings.Join(lines[:n], "")+describeRest(len(lines)-n)); err != nil {
			return err
		}
		if err := w.Close(); err != nil {
			return err
		}
		if packed.Len() <= maxOmissionBytes {
			f.Omissions = packed.Bytes()
			return nil
		}
	}
}

func (f *findings) readOmissions() (string, error) {
	if len(f.Omissions) == 0 {
		return "", nil
	}
	r, err := zlib.NewReader(bytes.NewReader(f.Omissions))
	if err != nil {
		return "", err
	}
	lines, err := io.ReadAll(r)
	return string(lines), err
}

// describeRest returns the last line of a list that lacks n entries, or "".
func describeRest(n int) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf("- And %d more.\n", n)
}

// describeFindings returns the paragraphs of a mail for some lines of omissions and the other findings.
func describeFindings(omissions string, f findings) (text string) {
	if omissions != "" {
		text += "\nThis was left out. Save it with a mail program before you close the old account.\n\n" + omissions
	}
	if f.Remarks != "" {
		text += "\nThis was copied, but may differ from the original. Compare them before you close the old account.\n\n" +
			f.Remarks + describeRest(f.MoreRemarks)
	}
	if f.LostKeywords {
		text += "\nSome messages lost their keywords (labels), because there were too many.\n"
	}
	return text
}
