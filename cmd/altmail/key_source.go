package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/unlock"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/escrow"
)

type keySourceCmd struct {
	configFlag
	jsonFlag
	Source         string   `arg:"" enum:"peers,file" help:"peers: the other nodes keep the key, and it is not on this node's disks. file: the key is stored in key.file."`
	Recipient      []string `help:"For peers: age recipient (age1...) that can unlock the node when no other node is running; repeat for more." placeholder:"RECIPIENT"`
	RecipientsFile string   `help:"File with age recipients, one per line." placeholder:"FILE" type:"path"`
}

func (c *keySourceCmd) Run(e *env) error {
	var to []string
	if c.Source == config.SourcePeers {
		if len(c.Recipient) == 0 && c.RecipientsFile == "" {
			return exit.Errorf(exit.Usage, "name an age recipient: if all nodes are down at once, "+
				"only its identity can unlock the cluster (age-keygen creates one)")
		}
		var err error
		to, err = readRecipients(c.Recipient, c.RecipientsFile)
		if err != nil {
			return err
		}
	} else if len(c.Recipient) > 0 || c.RecipientsFile != "" {
		return exit.Errorf(exit.Usage, "recipients are only for peers; the key in a file is not sealed to them")
	}
	a, err := c.dial()
	if err != nil {
		return err
	}
	r, err := a.SetKeySource(e.ctx, &adminpb.SetKeySourceRequest{Source: c.Source, Recipients: to})
	if err != nil {
		return err
	}
	result := object{"source": c.Source, "former_file": r.Former}
	if c.Source == config.SourceFile {
		fmt.Fprintln(c.textOutput(e), "the unlock key is in its file again")
		fmt.Fprintln(e.stderr, "Before the next start: key.source = \"file\"")
		return c.printResult(e, result, nil)
	}
	fmt.Fprintln(c.textOutput(e), "the other members keep this node's unlock key")
	fmt.Fprintln(e.stderr, "Before the next start: key.source = \"peers\"")
	if r.Former != "" {
		fmt.Fprintf(e.stderr,
			"The key in %s is no longer used. Destroy it: it still opens old copies of the keyring.\n", r.Former)
	}
	return c.printResult(e, result, nil)
}

type keyUnlockCmd struct {
	configFlag
	jsonFlag
	identityFlag
	Out string `help:"Write the key to this new file instead, for key.source = \"file\"." placeholder:"FILE" type:"path"`
}

func (c *keyUnlockCmd) Run(e *env) error {
	cfg, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	t, err := escrow.ReadReceipt(cfg.DataDir)
	if err != nil {
		return exit.With(exit.Config, err)
	}
	if c.Out != "" { // the node must be able to read the file
		if err := datadir.CheckOwner(cfg.DataDir); err != nil {
			return err
		}
	}
	ids, err := c.readIdentities(e)
	if err != nil {
		return err
	}
	key, err := t.OpenWith(ids)
	defer clear(key[:])
	if errors.Is(err, escrow.ErrIdentity) {
		return exit.With(exit.NotAllowed, err)
	}
	if err != nil {
		return err
	}
	if c.Out != "" {
		if err := keyring.WriteFileKey(c.Out, &key); err != nil {
			return err
		}
		fmt.Fprintf(c.textOutput(e), "the unlock key is in %s\n", c.Out)
		return c.printResult(e, object{"unlocked": false, "file": c.Out}, nil)
	}
	if err := bringKey(e.ctx, cfg.AdminSocket(), key[:]); err != nil {
		return err
	}
	fmt.Fprintln(c.textOutput(e), "the node has its unlock key and starts; the others get theirs from it")
	return c.printResult(e, object{"unlocked": true}, nil)
}

// bringKey gives the unlock key to the node that waits behind a socket.
func bringKey(ctx context.Context, socket string, key []byte) error {
	hc := &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			var d net.Dialer
			return d.DialContext(ctx, "unix", socket)
		},
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://altmail"+unlock.Path, bytes.NewReader(key))
	if err != nil {
		return err
	}
	resp, err := hc.Do(req)
	if err != nil {
		return exit.Errorf(exit.Unavailable, "no node waits for its key here: start it first (altmail serve): %w", err)
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusNoContent:
		return nil
	case http.StatusNotFound:
		return exit.Errorf(exit.NotAllowed, "the node is already running and needs no key")
	}
	b, err := io.ReadAll(io.LimitReader(resp.Body, 1024))
	reason := errors.New(strings.TrimSpace(string(b)))
	return exit.Errorf(exit.NotAllowed, "the node refused this key: %s", errors.Join(reason, err))
}
