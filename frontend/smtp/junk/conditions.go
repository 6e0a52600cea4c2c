package junk

import (
	"fmt"

	"altmail.se/altmail/cluster/host/condition"
)

// The conditions of cluster status that this package detects.
var (
	filterFailing = condition.Define(condition.Kind{
		Code:     "junk_filter_failing",
		Severity: condition.Problem,
		Subject:  "the filter",
		Meaning:  "rspamd or a milter does not answer, so incoming mail is accepted without its verdict.",
		Remedy:   "Start it, or change `junk.rspamd` or `junk.milters` with `altmail config set`.",
	})
	filterDeferring = condition.Define(condition.Kind{
		Code:        "junk_filter_defers_mail",
		Severity:    condition.Problem,
		Subject:     "the filter",
		Meaning:     "rspamd or a milter does not answer, and `junk.on_failure` defers incoming mail.",
		Remedy:      filterFailing.Remedy,
		Restriction: "incoming mail is deferred until a filter answers",
	})
	blocklistFailing = condition.Define(condition.Kind{
		Code:     "junk_blocklist_failing",
		Severity: condition.Problem,
		Subject:  "the blocklist",
		Meaning:  "A blocklist gives no usable answers.",
		Remedy:   "Use a resolver of your own, or change `junk.blocklists` with `altmail config set`.",
	})
	trainingFailing = condition.Define(condition.Kind{
		Code:     "junk_training_failing",
		Severity: condition.Problem,
		Meaning:  "A node cannot train rspamd.",
		Remedy:   "`journalctl -u altmail` gives the reason.",
	})
	filterMissing = condition.Define(condition.Kind{
		Code:     "junk_filter_missing",
		Severity: condition.Note,
		Meaning:  "Neither rspamd nor a milter is set, so most spam reaches INBOX.",
		Remedy:   "Run `altmail filter setup`.",
	})
	trainingOff = condition.Define(condition.Kind{
		Code:     "junk_training_off",
		Severity: condition.Note,
		Meaning:  "rspamd judges mail, but does not learn from the users.",
		Remedy:   "Set `junk.rspamd_controller` with `altmail config set`.",
	})
	filterCannotLearn = condition.Define(condition.Kind{
		Code:     "junk_filter_cannot_learn",
		Severity: condition.Warning,
		Meaning:  "The classifier of a node's rspamd has nowhere to keep lessons.",
		Remedy:   "Give it a Redis server, or use our configuration with `altmail filter setup`.",
	})
	lessonsNeeded = condition.Define(condition.Kind{
		Code:     "junk_lessons_needed",
		Severity: condition.Note,
		Meaning:  "The classifier of a node's rspamd has too few lessons to judge, so only fixed rules find spam.",
		Remedy:   "It ends when users have sorted enough mail, or after `altmail account import`.",
	})
	lessonsLost = condition.Define(condition.Kind{
		Code:     "junk_lessons_lost",
		Severity: condition.Warning,
		Meaning:  "A classifier had to forget deleted mail, and the remaining mail has too few lessons. More spam reaches INBOX than before.",
		Remedy:   "Keep junk for longer with `altmail plan set --expire-junk`. It ends when users have sorted enough mail.",
	})
)

// ListSetupNotes returns the line of cluster status about a filter that is not set up in full. Its
// arguments are the addresses in the settings.
func ListSetupNotes(rspamd, controller string, milters []string) []condition.Condition {
	if rspamd == "" && len(milters) == 0 {
		return []condition.Condition{filterMissing.New("",
			"there is no spam filter, so most spam reaches INBOX; run: altmail filter setup")}
	}
	if rspamd != "" && controller == "" {
		return []condition.Condition{trainingOff.New("",
			"rspamd does not learn from the users; set junk.rspamd_controller (altmail config set)")}
	}
	return nil
}

// ListClassifierConditions returns the line of cluster status about a classifier that does not judge.
func (f *Filtering) ListClassifierConditions() []condition.Condition {
	trainer := f.Trainer()
	if trainer == nil {
		return nil
	}
	return describeClassifier(trainer.Stats())
}

func describeClassifier(s TrainerStats) []condition.Condition {
	if s.LacksStorage {
		return []condition.Condition{filterCannotLearn.New("",
			"its rspamd cannot learn, because the classifier has no Redis server; configure one, or use ours (altmail filter setup, docs/filtering.md)")}
	}
	if s.Err != nil || (s.NeededJunk == 0 && s.NeededWanted == 0) {
		return nil
	}
	if s.IsRefilling {
		return []condition.Condition{lessonsNeeded.New("",
			"its spam filter is learning from stored mail, with %d lessons left; wait, and run altmail cluster status again", s.Pending)}
	}
	if s.HasJudged {
		return []condition.Condition{lessonsLost.New("",
			"its spam filter has forgotten deleted mail, and needs %s to judge by them again; "+
				"keep junk for longer (altmail plan set --expire-junk)", formatNeededLessons(s))}
	}
	return []condition.Condition{lessonsNeeded.New("",
		"its spam filter needs %s, and uses only fixed rules until then; "+
			"users teach it by sorting their mail, and so does imported mail (docs/filtering.md)", formatNeededLessons(s))}
}

func formatNeededLessons(s TrainerStats) string {
	switch {
	case s.NeededJunk == 0:
		return fmt.Sprintf("%d more lessons of good mail", s.NeededWanted)
	case s.NeededWanted == 0:
		return fmt.Sprintf("%d more lessons of spam", s.NeededJunk)
	}
	return fmt.Sprintf("%d more lessons of spam and %d of good mail", s.NeededJunk, s.NeededWanted)
}

// ListWarnings returns the lines of cluster status about failing filters.
func (f *Filtering) ListWarnings() (out []condition.Condition) {
	judge := f.Judge()
	s := judge.Stats()
	kind := filterFailing
	fate := "accepted without its verdict"
	if judge.cfg.OnFailure == Defer {
		kind = filterDeferring
		fate = "deferred"
	}
	for _, h := range s.Filters {
		if h.Failing {
			out = append(out, kind.New(h.Name,
				"its %s does not answer, so incoming mail is %s; restart the filter (for ours, run there: systemctl restart altmail-rspamd; altmail filter setup), or change junk.rspamd or junk.milters (altmail config set)", h.Name, fate))
		}
	}
	for _, h := range s.Blocklists {
		if h.Failing {
			out = append(out, blocklistFailing.New(h.Name,
				"its %s gives no usable answers; use a resolver of your own, or change junk.blocklists (altmail config set)", h.Name))
		}
	}
	trainer := f.Trainer()
	if trainer == nil {
		return out
	}
	training := trainer.Stats()
	if training.IsRedisDown {
		out = append(out, kind.New("redis",
			"the Redis server of its spam filter does not answer, so incoming mail is %s; run there: systemctl restart altmail-redis", fate))
	}
	if training.Err != nil {
		out = append(out, trainingFailing.New("",
			"it cannot train rspamd and will catch up later; check that rspamd and Redis run. Its log gives the reason (journalctl -u altmail)"))
	}
	return out
}
