package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/condition"
	"altmail.se/altmail/cluster/job"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/frontend/smtp/junk"
)

// filtering is the part of a node that deals with junk.
type filtering struct {
	judge   atomic.Pointer[junk.Judge]
	trainer atomic.Pointer[junk.Trainer] // nil without rspamd's controller

	wanted                  atomic.Pointer[controller] // nil if there is none
	trained                 controller                 // that of trainer; only its job uses it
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
		Others:     n.listOtherNodes,
		Builtin:    c.Builtin,
		Bounces:    c.Bounces,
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

// followJunkController passes junk.rspamd_controller and its password to trainJunk.
func (n *Node) followJunkController() error {
	n.junk.newController = job.NewSignal()
	n.settings.Follow(func(cfg *config.Config) error {
		wanted, err := readController(cfg.Junk) // an error ends the training
		if wanted.address == "" {
			n.junk.wanted.Store(nil)
		} else {
			n.junk.wanted.Store(&wanted)
		}
		n.junk.newController.Send()
		return err
	})
	return nil
}

func (f *filtering) hasController() bool { return f.wanted.Load() != nil }

func (f *filtering) dropTrainer() { f.trainer.Store(nil) }

// trainJunk is the step that trains rspamd. It replaces the trainer when the controller has changed.
func (n *Node) trainJunk(ctx context.Context) error {
	wanted := n.junk.wanted.Load()
	if wanted == nil {
		return nil
	}
	if n.junk.trainer.Load() == nil || *wanted != n.junk.trained {
		n.junk.trainer.Store(n.newTrainer(wanted.address, wanted.password))
		n.junk.trained = *wanted
	}
	return n.junk.trainer.Load().TeachLessons(ctx)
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

func (n *Node) newTrainer(controller, password string) *junk.Trainer {
	file := trainingFile{filepath.Join(n.cfg.DataDir, "training.json"), n.local.Identity().Cluster}
	progress, err := file.load()
	if err != nil {
		// Mail must flow all the same, and rspamd recognises the messages that it knows.
		n.log.Warn("could not read the progress of junk training; it starts over", "err", err)
	}
	return junk.NewTrainer(junk.TrainerConfig{
		Lookup:     n.lookup,
		Groups:     n.node.Mail,
		Log:        n.log,
		Controller: controller,
		Password:   password,
		Progress:   progress,
		Save:       file.save,
	})
}

// trainingFile keeps the trainer's progress. It holds only counters and is not sealed.
type trainingFile struct{ path, cluster string }

type trainingRecord struct {
	Cluster string        `json:"cluster"`
	Lessons junk.Progress `json:"lessons"`
}

// load returns no progress for another incarnation of the cluster, whose lessons may have had the
// same numbers. Each recovery or restore starts a new incarnation (R23).
func (f trainingFile) load() (junk.Progress, error) {
	b, err := os.ReadFile(f.path)
	if errors.Is(err, os.ErrNotExist) {
		return junk.Progress{}, nil
	}
	if err != nil {
		return junk.Progress{}, err
	}
	var r trainingRecord
	if err := json.Unmarshal(b, &r); err != nil {
		return junk.Progress{}, fmt.Errorf("decode %s: %w", f.path, err)
	}
	if r.Cluster != f.cluster || r.Lessons == nil {
		return junk.Progress{}, nil
	}
	return r.Lessons, nil
}

func (f trainingFile) save(p junk.Progress) error {
	b, err := json.Marshal(trainingRecord{f.cluster, p})
	if err != nil {
		return err
	}
	return datadir.WriteFile(f.path, b)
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
				"its %s does not answer, so incoming mail is %s; start the filter, or change junk.rspamd or junk.milters (altmail config set)", h.Name, fate))
		}
	}
	for _, h := range s.Blocklists {
		if h.Failing {
			out = append(out, blocklistFailing.New(h.Name,
				"its %s gives no usable answers; use a resolver of your own, or change junk.blocklists (altmail config set)", h.Name))
		}
	}
	if t := n.junk.trainer.Load(); t != nil && t.Stats().Err != nil {
		out = append(out, trainingFailing.New("",
			"it cannot train rspamd and will catch up later; its log gives the reason (journalctl -u altmail)"))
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
	gauge("altmail_junk_training_up", "0 while this node cannot train rspamd.", boolToFloat(t.Err == nil))
	for result, v := range map[string]uint64{"junk": t.Junk, "wanted": t.Wanted, "skipped": t.Skipped} {
		count("altmail_junk_lessons_total", "Moves into and out of Junk that this node has processed.", v, "result", result)
	}
}
