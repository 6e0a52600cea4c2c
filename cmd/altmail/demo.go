package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"os"

	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
)

// demoCmd starts a whole cluster on loopback.
type demoCmd struct {
	Nodes int    `help:"Number of nodes. Default: ${default}." default:"3" placeholder:"N"`
	Dir   string `help:"Directory for the nodes' data. Default: a temporary one, removed at the end." type:"path" placeholder:"DIR"`
	JSON  bool   `help:"Print one JSON object once all nodes serve." excludes:"check"`
	Check bool   `help:"Run a self-test and exit: deliver a message, kill the leader, read the message, compare all copies."`

	Smarthost string `help:"Send mail for the outside to this server, in plain SMTP. Without it, such mail stays in the queue." placeholder:"HOST:PORT"`
	Bucket    string `help:"Offload all mail within seconds to this bucket: s3://HOST/BUCKET, or s3+http:// without TLS, with ?region=NAME if needed." placeholder:"URL"`
	S3Keys    string `help:"File with the keys of the bucket: JSON with access_key and secret_key." placeholder:"FILE" type:"path" name:"s3-keys"`

	SignUp bool `help:"Let anybody sign up and pay for an account, with a plan whose price id is price_demo." name:"signup" excludes:"check"`
	Pay    bool `help:"Play Stripe's part for the demo that runs in --dir: pay for all who have signed up, and exit." needs:"dir" excludes:"nodes,json,check,smarthost,bucket,s3-keys,signup"`
}

func (c *demoCmd) checkUsage() error {
	if c.Nodes < 1 || c.Nodes > 9 {
		return exit.Errorf(exit.Usage, "--nodes must be between 1 and 9")
	}
	if c.Check && c.Nodes < 3 {
		return exit.Errorf(exit.Usage, "--check needs at least three nodes")
	}
	if c.Smarthost != "" {
		host, port, err := net.SplitHostPort(c.Smarthost)
		if err != nil || host == "" || port == "" {
			return exit.Errorf(exit.Usage, "--smarthost must be HOST:PORT")
		}
	}
	if c.Bucket == "" && c.S3Keys == "" {
		return nil
	}
	// A missing --bucket is refused as an invalid address.
	flags := &bucketFlags{S3Keys: c.S3Keys}
	_, err := flags.buildRequest(cmp.Or(c.Bucket, "-"), true)
	return err
}

func (c *demoCmd) Run(e *env) error {
	if c.Pay {
		return demo.PayAll(e.ctx, c.Dir, e.stdout)
	}
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	d := &demo.Cluster{
		Context:   e.ctx,
		Stderr:    e.stderr,
		Exe:       exe,
		Dir:       c.Dir,
		Verbose:   !c.JSON,
		Smarthost: c.Smarthost,
		Bucket:    c.Bucket,
		S3Keys:    c.S3Keys,
		SignUp:    c.SignUp,
		InImage:   runsInImage(),
	}
	if d.Dir == "" {
		d.Dir, err = os.MkdirTemp("", "altmail-demo-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(d.Dir)
	}
	defer d.Stop()
	if err := d.Start(c.Nodes); err != nil {
		return err
	}
	if c.Check {
		return d.Check(e.stdout)
	}
	if c.JSON {
		b, err := json.Marshal(d.Info)
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintf(e.stdout, "%s\n", b); err != nil {
			return err
		}
	} else {
		d.Explain(e.stdout)
	}
	<-e.ctx.Done()
	return nil
}
