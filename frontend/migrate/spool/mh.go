package spool

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sort"
	"strings"

	"altmail.se/altmail/mailstore"
)

// maxSequences bounds the lines of .mh_sequences.
const maxSequences = 1000

func (s *Source) applySequences(dir string) error {
	text, _, err := s.tree.ReadFile(filepath.Join(dir, ".mh_sequences"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf(".mh_sequences: %w", err)
	}
	if err := parseSequences(string(text), s.files); err != nil {
		return fmt.Errorf(".mh_sequences: %w", err)
	}
	return nil
}

// parseSequences sets the flags of sorted files from lines like "unseen: 3 7-9".
// Sequences that the user defined become keywords.
func parseSequences(text string, files []file) error {
	for i := range files {
		files[i].Flags = mailstore.FlagSeen
	}
	text = strings.NewReplacer("\n ", " ", "\n\t", " ").Replace(text)
	if strings.Count(text, "\n") > maxSequences {
		return errors.New("too many sequences")
	}
	for line := range strings.Lines(text) {
		name, list, _ := strings.Cut(line, ":")
		for span := range strings.FieldsSeq(list) {
			from, to, _ := strings.Cut(span, "-")
			first := messageNumber(from)
			last := max(messageNumber(from), messageNumber(to))
			i := sort.Search(len(files), func(i int) bool { return files[i].UID >= first })
			for ; i < len(files) && files[i].UID <= last; i++ {
				files[i].addToSequence(name)
			}
		}
	}
	return nil
}

// addToSequence gives a message the flag or keyword that an MH sequence stands for.
func (f *file) addToSequence(name string) {
	switch name {
	case "cur", "pseq", "":
		// These say nothing about the message.
	case "unseen":
		f.Flags &^= mailstore.FlagSeen
	case "flagged":
		f.Flags |= mailstore.FlagFlagged
	case "replied":
		f.Flags |= mailstore.FlagAnswered
	default:
		isRepeated := len(f.Keywords) > 0 && f.Keywords[len(f.Keywords)-1] == name
		if !isRepeated {
			f.Keywords = append(f.Keywords, name)
		}
	}
}
