package large

import (
	"context"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/process"
)

const (
	// pipelinedFolders is how many folders a client examines and searches in one write.
	pipelinedFolders = 50
	// unindexedTail is the number of new messages that altmail may leave out of its index.
	unindexedTail = 64
	// indexPatience is how long the indexes may make no progress before the measurements go on.
	indexPatience = 30 * time.Second
)

// measureSearches measures the first search, and the searches that altmail's index answers.
func (r *run) measureSearches(ctx context.Context) error {
	// Dovecot goes first, because altmail is busy with its index after the first search. Dovecot
	// reads all mail for every word, so one word is enough for it.
	var first, word, folders timing
	if r.dovecot != nil {
		var err error
		first, word, folders, err = r.searchDovecot(ctx)
		if err != nil {
			return fmt.Errorf("search Dovecot: %w", err)
		}
	}

	altmail, err := r.buildIndex(ctx)
	if err != nil {
		return err
	}
	r.addRow(workFirstSearch, altmail, first)
	altmail, _, err = r.timeRareWords(ctx, r.altmail, indexedWords, medianWords)
	if err != nil {
		return err
	}
	r.addRow(workRareWord, altmail, word)
	altmail, err = r.timeAllFolders(ctx, r.altmail)
	if err != nil {
		return err
	}
	r.addRow(workFolders, altmail, folders)
	return nil
}

// searchDovecot times Dovecot's first search, a later one, and a search of all folders.
func (r *run) searchDovecot(ctx context.Context) (first, word, folders timing, err error) {
	first, _, err = r.timeRareWords(ctx, r.dovecot, firstWord, 1)
	if err != nil {
		return first, word, folders, err
	}
	word, _, err = r.timeRareWords(ctx, r.dovecot, indexedWords, 1)
	if err != nil {
		return first, word, folders, err
	}
	folders, err = r.timeAllFolders(ctx, r.dovecot)
	return first, word, folders, err
}

// timeRareWords searches INBOX for count rare words, from the position word. It returns the median
// and the time of the first search. count must be odd.
func (r *run) timeRareWords(
	ctx context.Context, s *server, word, count int,
) (median timing, first time.Duration, err error) {
	c, err := s.selectFolder(ctx, largeUser, "INBOX")
	if err != nil {
		return timing{}, 0, err
	}
	defer c.Close()
	var timings []timing
	for i := range count {
		var uids []uint32
		t, err := s.timeWork(ctx, func() (err error) {
			uids, err = c.Search("BODY " + rareWords[word+i])
			return err
		})
		if err != nil {
			return timing{}, 0, err
		}
		if err := r.mail.checkHits(r.mail.folders[0], word+i, uids); err != nil {
			return timing{}, 0, fmt.Errorf("%s is wrong: %w", s.name, err)
		}
		timings = append(timings, t)
	}
	return combineTimings(timings), timings[0].took, nil
}

// checkHits returns an error unless uids are the messages of a folder that have a rare word.
func (a *account) checkHits(f folder, word int, uids []uint32) error {
	if want := a.listHits(f, word); !slices.Equal(uids, want) {
		return fmt.Errorf("%q in %s gives the UIDs %v, not %v", rareWords[word], f.name, uids, want)
	}
	return nil
}

// timeAllFolders searches each folder for a rare word, as clients without MULTISEARCH do.
func (r *run) timeAllFolders(ctx context.Context, s *server) (timing, error) {
	c, err := s.selectFolder(ctx, largeUser, r.mail.folders[1].name)
	if err != nil {
		return timing{}, err
	}
	defer c.Close()
	var answers [][]uint32
	t, err := s.timeWork(ctx, func() (err error) {
		answers, err = searchFolders(c, r.mail.folders, rareWords[foldersWord])
		return err
	})
	if err != nil {
		return timing{}, err
	}
	if len(answers) != len(r.mail.folders) {
		return timing{}, fmt.Errorf("%s is wrong: %d answers for %d folders", s.name, len(answers), len(r.mail.folders))
	}
	for i, f := range r.mail.folders {
		if err := r.mail.checkHits(f, foldersWord, answers[i]); err != nil {
			return timing{}, fmt.Errorf("%s is wrong: %w", s.name, err)
		}
	}
	return t, nil
}

// searchFolders returns the UIDs that have a word, for each folder.
func searchFolders(c *client.IMAP, folders []folder, word string) (answers [][]uint32, err error) {
	for some := range slices.Chunk(folders, pipelinedFolders) {
		var commands []string
		for _, f := range some {
			commands = append(commands, "EXAMINE "+f.name, "UID SEARCH BODY "+word)
		}
		batch, err := c.DoAll(commands...)
		if err != nil {
			return nil, err
		}
		answers = append(answers, batch.Searches...)
	}
	return answers, nil
}

// buildIndex times altmail's first search, and waits for the indexes that it starts.
func (r *run) buildIndex(ctx context.Context) (timing, error) {
	began := time.Now()
	first, _, err := r.timeRareWords(ctx, r.altmail, firstWord, 1)
	if err != nil {
		return timing{}, err
	}
	r.logStep("waiting for the indexes")
	var indexed, before int // by all nodes together
	progressed := time.Now()
	complete := len(r.altmail.cluster.Nodes) * (r.Messages - unindexedTail)
	err = process.Poll(ctx, 200*time.Millisecond, func() (bool, error) {
		indexed, err = r.countIndexed(ctx)
		if indexed > before {
			before = indexed
			progressed = time.Now()
		}
		return indexed >= complete || time.Since(progressed) > indexPatience, err
	})
	if err != nil {
		return timing{}, fmt.Errorf("wait for the indexes: %w", err)
	}
	r.logStep("the nodes together have indexed %d messages in %.0f s", indexed, progressed.Sub(began).Seconds())
	r.isIndexed = true
	return first, nil
}

// countIndexed returns the sum of the messages that each node has indexed. A node counts at most
// as many as make its index complete.
func (r *run) countIndexed(ctx context.Context) (int, error) {
	sum := 0
	for _, n := range r.altmail.cluster.Nodes {
		indexed, err := n.ReadMetric(ctx, "altmail_search_indexed_total")
		if err != nil {
			return 0, err
		}
		sum += min(int(indexed), r.Messages-unindexedTail)
	}
	return sum, nil
}

// measureFailover searches at one node, kills that node, and searches at another.
func (r *run) measureFailover(ctx context.Context) error {
	s := r.altmail
	if !r.isIndexed {
		if _, err := r.buildIndex(ctx); err != nil {
			return err
		}
	}
	median, first, err := r.timeRareWords(ctx, s, beforeLossWords, medianWords)
	if err != nil {
		return err
	}
	if err := s.cluster.Nodes[s.node].Kill(); err != nil {
		return err
	}
	if err := s.chooseFollower(ctx); err != nil {
		return err
	}
	_, after, err := r.timeRareWords(ctx, s, afterLossWord, 1)
	if err != nil {
		return err
	}
	r.result.Failover = &Failover{
		FirstBefore:  first.Seconds(),
		MedianBefore: median.took.Seconds(),
		FirstAfter:   after.Seconds(),
	}
	r.logStep("the first search after the loss of a node: %.3f s", after.Seconds())
	return nil
}
