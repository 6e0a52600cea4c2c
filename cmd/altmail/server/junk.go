package server

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/smtp/junk"
)

// filtering is the part of a node that deals with junk.
type filtering struct {
	judge   atomic.Pointer[junk.Judge]
	trainer atomic.Pointer[junk.Trainer] // nil without rspamd's controller

	newJudge, newController job.Signal
}

// createJunkJudge creates the judge of junk, and replaces it when its settings change.
func (n *Node) createJunkJudge() error {
	n.junk.newJudge = job.NewSignal()
	var last *config.Config
	n.settings.Follow(func(cfg *config.Config) error {
		if last != nil && reflect.DeepEqual(cfg.Junk, last.Junk) && slices.Equal(cfg.Inbound.Trusted, last.Inbound.Trusted) {
			return nil
		}
		judge, err := n.newJudge(cfg)
		if err != nil {
			return err
		}
		if old := n.junk.judge.Load(); old != nil {
			judge.Inherit(old)
		}
		n.junk.judge.Store(judge)
		n.junk.newJudge.Send()
		last = cfg
		return nil
	})
	return nil
}

// probeJunkChecks keeps the health of the filters and blocklists current. They have conditions of their own.
func (n *Node) probeJunkChecks(ctx context.Context) error {
	n.junk.judge.Load().ProbeChecks(ctx)
	return nil
}

func (n *Node) newJudge(settings *config.Config) (*junk.Judge, error) {
	c := settings.Junk
	trusted, err := settings.Inbound.TrustedPrefixes()
	if err != nil {
		return nil, err
	}
	cfg := junk.Config{
		Lookup:     n.lookup,
		Log:        n.log,
		Host:       n.cfg.Host(),
		Rspamd:     c.Rspamd,
		Milters:    c.Milters,
		Timeout:    time.Duration(c.Timeout),
		DNS:        n.sender.resolver,
		Blocklists: c.Blocklists,
		OnListed:   junk.Junk,
		Trusted:    trusted,
		Greylist:   time.Duration(c.Greylist),
		Secret:     n.indexKey,
		Peers:      n.port,
		Groups:     n.node,
		Builtin:    c.Builtin,
		Bounces:    c.Bounces,

		WaitForRefill: n.junk.waitForRefill,
	}
	cfg.ForwarderNetworks, cfg.ForwarderDomains, err = c.Forwarders()
	if err != nil {
		return nil, err
	}
	if c.OnFailure == "defer" {
		cfg.OnFailure = junk.Defer
	}
	if c.OnListed == "refuse" {
		cfg.OnListed = junk.Refuse
	}
	return junk.New(cfg), nil
}

// followJunkController creates the trainer, and replaces it when junk.rspamd_controller or its password
// changes.
func (n *Node) followJunkController() error {
	n.junk.newController = job.NewSignal()
	var last controller
	n.settings.Follow(func(cfg *config.Config) error {
		wanted, err := readController(cfg.Junk) // an error ends the training
		if wanted == last {
			return err
		}
		var trainer *junk.Trainer
		if wanted.address != "" {
			trainer = n.newTrainer(wanted)
		}
		if old := n.junk.trainer.Swap(trainer); old != nil {
			old.Close()
		}
		n.junk.newController.Send()
		last = wanted
		return err
	})
	return nil
}

func (f *filtering) hasTrainer() bool { return f.trainer.Load() != nil }

// waitForRefill is Trainer.WaitForRefill for the present trainer, if there is one.
func (f *filtering) waitForRefill(ctx context.Context) bool {
	trainer := f.trainer.Load()
	return trainer == nil || trainer.WaitForRefill(ctx)
}

// trainJunk is the step that trains rspamd.
func (n *Node) trainJunk(ctx context.Context) (job.Result, error) {
	trainer := n.junk.trainer.Load()
	if trainer == nil {
		return job.Result{Idle: true}, nil
	}
	return trainer.Step(ctx)
}

// controller is the way to rspamd's controller. The zero value means that there is none.
type controller struct{ address, password string }

func readController(c config.Junk) (controller, error) {
	if c.RspamdController == "" {
		return controller{}, nil
	}
	password, err := c.Password()
	if err != nil {
		return controller{}, err
	}
	return controller{c.RspamdController, password}, nil
}

func (n *Node) newTrainer(c controller) *junk.Trainer {
	return junk.NewTrainer(junk.TrainerConfig{
		Lookup:      n.lookup,
		Feed:        n.feed,
		Groups:      n.node,
		Log:         n.log,
		Now:         time.Now,
		EraseWithin: n.eraseWithin,
		Controller:  c.address,
		Password:    c.password,
	})
}

// listFilterNotes returns the line of cluster status about a filter that is not set up in full.
func listFilterNotes(c config.Junk) []condition.Condition {
	if c.Rspamd == "" && len(c.Milters) == 0 {
		return []condition.Condition{filterMissing.New("",
			"there is no spam filter, so most spam reaches INBOX; run: altmail filter setup")}
	}
	if c.Rspamd != "" && c.RspamdController == "" {
		return []condition.Condition{trainingOff.New("",
			"rspamd does not learn from the users; set junk.rspamd_controller (altmail config set)")}
	}
	return nil
}

// listClassifierConditions returns the line of cluster status about a classifier that does not judge.
func (n *Node) listClassifierConditions() []condition.Condition {
	trainer := n.junk.trainer.Load()
	if trainer == nil {
		return nil
	}
	return describeClassifier(trainer.Stats())
}

func describeClassifier(s junk.TrainerStats) []condition.Condition {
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

func formatNeededLessons(s junk.TrainerStats) string {
	switch {
	case s.NeededJunk == 0:
		return fmt.Sprintf("%d more lessons of good mail", s.NeededWanted)
	case s.NeededWanted == 0:
		return fmt.Sprintf("%d more lessons of spam", s.NeededJunk)
	}
	return fmt.Sprintf("%d more lessons of spam and %d of good mail", s.NeededJunk, s.NeededWanted)
}

// junkWarnings returns the lines of cluster status about failing filters.
func (n *Node) junkWarnings() (out []condition.Condition) {
	s := n.junk.judge.Load().Stats()
	kind := filterFailing
	fate := "accepted without its verdict"
	if n.currentConfig().Junk.OnFailure == "defer" {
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
	trainer := n.junk.trainer.Load()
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

func (n *Node) junkMetrics(gauge gaugeFunc, count countFunc) {
	s := n.junk.judge.Load().Stats()
	for o, v := range s.Outcomes {
		count("altmail_junk_messages_total", "Messages judged as junk, deferred or refused.", v, "action", o.Action.String(), "reason", string(o.Reason))
	}
	for _, h := range slices.Concat(s.Filters, s.Blocklists) {
		gauge("altmail_junk_check_up", "0 if the last use of a filter or blocklist failed.", boolToFloat(!h.Failing), "check", h.Name)
		count("altmail_junk_check_failures_total", "Uses of a filter or blocklist that gave no verdict.", h.Failures, "check", h.Name)
	}
	trainer := n.junk.trainer.Load()
	if trainer == nil {
		return
	}
	t := trainer.Stats()
	gauge("altmail_junk_training_up", "0 while this node cannot train rspamd.", boolToFloat(t.Err == nil && !t.LacksStorage))
	gauge("altmail_junk_lessons_pending", "Lessons or changed accounts that wait for the training.", float64(t.Pending))
	for kind, v := range map[string]int{"junk": t.KnownJunk, "wanted": t.KnownWanted} {
		gauge("altmail_junk_learned", "Messages that the classifier of this node's rspamd holds.", float64(v), "kind", kind)
	}
	count("altmail_junk_renewals_total", "Replacements of the classifier by one that has learned a new sample.", t.Renewals)
	for result, v := range map[string]uint64{"junk": t.Junk, "wanted": t.Wanted, "skipped": t.Skipped} {
		count("altmail_junk_lessons_total", "Lessons that this node has offered to rspamd.", v, "result", result)
	}
}
