package large

import (
	"bytes"
	"slices"
	"testing"
)

// The expected hits are those that a scan of the generated mail finds, and a server cannot be fast
// by giving others.
func TestRareWords(t *testing.T) {
	for _, messages := range []int{minMessages, 2345} {
		a := newAccount(messages)
		total := 0
		for _, f := range a.folders {
			total += f.count
			checkFolder(t, a, f)
		}
		if total != messages || len(a.folders) != 1+messages/messagesPerFolder {
			t.Errorf("%d messages: %d in %d folders", messages, total, len(a.folders))
		}
		inbox := a.folders[0]
		for word := range afterLossWord + 1 {
			hits := a.listHits(inbox, word)
			if len(hits) == 0 {
				t.Fatalf("%d messages: INBOX lacks %q", messages, rareWords[word])
			}
			for _, wrong := range [][]uint32{hits[1:], append(slices.Clone(hits), 9999)} {
				if a.checkHits(inbox, word, wrong) == nil {
					t.Errorf("%v is accepted for %v", wrong, hits)
				}
			}
		}
	}
}

func checkFolder(t *testing.T, a *account, f folder) {
	found := make([][]uint32, len(rareWords))
	for i := range f.count {
		message := a.makeMessage(f.first + i)
		for word, text := range rareWords {
			if bytes.Contains(message, []byte(text)) {
				found[word] = append(found[word], uint32(i+1))
			}
		}
	}
	for word, uids := range found {
		if err := a.checkHits(f, word, uids); err != nil {
			t.Error(err)
		}
	}
}
