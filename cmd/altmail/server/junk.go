package server

import (
	"reflect"
	"slices"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/smtp/junk"
)

// createJunkJudge creates the judge of junk, and replaces it when its settings change.
func (n *Node) createJunkJudge() error {
	n.junk = junk.NewFiltering()
	var last *config.Config
	n.settings.Follow(func(cfg *config.Config) error {
		if last != nil && reflect.DeepEqual(cfg.Junk, last.Junk) && slices.Equal(cfg.Inbound.Trusted, last.Inbound.Trusted) {
			return nil
		}
		judge, err := n.configureJudge(cfg)
		if err != nil {
			return err
		}
		n.junk.ReplaceJudge(judge)
		last = cfg
		return nil
	})
	return nil
}

func (n *Node) configureJudge(settings *config.Config) (junk.Config, error) {
	c := settings.Junk
	trusted, err := settings.Inbound.TrustedPrefixes()
	if err != nil {
		return junk.Config{}, err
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
	}
	cfg.ForwarderNetworks, cfg.ForwarderDomains, err = c.Forwarders()
	if err != nil {
		return junk.Config{}, err
	}
	if c.OnFailure == "defer" {
		cfg.OnFailure = junk.Defer
	}
	if c.OnListed == "refuse" {
		cfg.OnListed = junk.Refuse
	}
	return cfg, nil
}

// followJunkController creates the trainer, and replaces it when junk.rspamd_controller or its password
// changes.
func (n *Node) followJunkController() error {
	var last controller
	n.settings.Follow(func(cfg *config.Config) error {
		wanted, err := readController(cfg.Junk) // an error ends the training
		if wanted == last {
			return err
		}
		n.junk.ReplaceTrainer(junk.TrainerConfig{
			Lookup:      n.lookup,
			Feed:        n.feed,
			Groups:      n.node,
			Log:         n.log,
			EraseWithin: n.eraseWithin,
			Controller:  wanted.address,
			Password:    wanted.password,
		})
		last = wanted
		return err
	})
	return nil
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
