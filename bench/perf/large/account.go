package large

import (
	"bytes"
	"context"
	"fmt"

	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
)

const (
	messagesPerFolder = 100  // the account has a folder for so many of its messages
	maxMessage        = 6000 // bytes at which the text corpus is cut; the mean is then 5.3 KB
	rarePeriod        = 1000 // one in so many messages has a given rare word
	appendMessages    = 200  // of one APPEND
)

// rareWords are planted in the bodies, and occur nowhere else. No search of altmail is repeated, so
// none is answered from a cache of results.
var rareWords = []string{
	"stenbrottet", "fyrvaktaren", "lingonriset", "tegelbruket", "norrskenet", "granplantan",
	"vedboden", "smultronet", "havsviken", "repslagaren", "kopparslanten", "ullgarnet", "sjunkbomben",
}

// The positions in rareWords of the words of each measurement.
const (
	firstWord       = 0
	foldersWord     = 1
	indexedWords    = 2 // this word and the next ones, medianWords in all
	beforeLossWords = indexedWords + medianWords
	afterLossWord   = beforeLossWords + medianWords
	medianWords     = 5
)

// folder holds count messages, which have the numbers from first and the UIDs from 1.
type folder struct {
	name         string
	first, count int
}

// account describes the mail of the large account. Half of it is in INBOX, the first folder.
type account struct {
	folders []folder
	period  int // rarePeriod, or less in a small account
	source  corpus.Source
}

func newAccount(messages int) *account {
	a := &account{
		folders: []folder{{"INBOX", 0, messages / 2}},
		period:  min(rarePeriod, messages/2),
		source:  load.Short{Of: corpus.New(corpus.Text, 1), Size: maxMessage},
	}
	next := messages / 2
	for left := messages / messagesPerFolder; left > 0; left-- {
		count := (messages - next) / left
		a.folders = append(a.folders, folder{fmt.Sprintf("Folder%d", len(a.folders)), next, count})
		next += count
	}
	return a
}

// findRareWord returns the position of the rare word of message i, or false if it has none.
func (a *account) findRareWord(i int) (word int, ok bool) {
	const prime = 7919 // above every period, so that the product takes each remainder once
	word = i % a.period * prime % a.period
	return word, word < len(rareWords)
}

// makeMessage returns message i.
func (a *account) makeMessage(i int) []byte {
	message := a.source.Message(i)
	word, ok := a.findRareWord(i)
	if !ok {
		return message
	}
	// A line cannot be added to base64, so take another message, far beyond those of the account.
	for bytes.Contains(message, []byte("Content-Transfer-Encoding: base64")) {
		i += 1 << 24
		message = a.source.Message(i)
	}
	return fmt.Appendf(bytes.Clone(message), "\r\n%s\r\n", rareWords[word])
}

// listHits returns the UIDs of the messages in a folder that have a rare word.
func (a *account) listHits(f folder, word int) (uids []uint32) {
	for i := range f.count {
		if planted, ok := a.findRareWord(f.first + i); ok && planted == word {
			uids = append(uids, uint32(i+1))
		}
	}
	return uids
}

// uploadFolders creates folders of a user and fills them by MULTIAPPEND (RFC 3502). It generates
// the mail on the way.
func (a *account) uploadFolders(ctx context.Context, s *server, user int, folders []folder) error {
	c, err := s.logInPlain(ctx, user)
	if err != nil {
		return err
	}
	defer c.Close()
	for _, f := range folders {
		if f.name != "INBOX" {
			if _, err := c.Do("CREATE " + f.name); err != nil {
				return err
			}
		}
		for done := 0; done < f.count; done += appendMessages {
			if _, err := c.Do(a.makeAppend(f.name, f.first+done, min(appendMessages, f.count-done))); err != nil {
				return err
			}
		}
	}
	return nil
}

// makeAppend returns the command that appends count messages, from the number first.
func (a *account) makeAppend(name string, first, count int) string {
	command := append(make([]byte, 0, count*maxMessage), "APPEND "+name...)
	for i := range count {
		message := a.makeMessage(first + i)
		command = fmt.Appendf(command, " (\\Seen) {%d+}\r\n%s", len(message), message)
	}
	return string(command)
}
