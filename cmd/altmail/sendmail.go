package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/smtp/sendmail"
)

// sendmailCmd has the traditional flags, which kong cannot parse.
type sendmailCmd struct {
	Args []string `arg:"" optional:"" name:"recipient" help:"Addresses, or local names such as root."`
}

func (*sendmailCmd) Help() string {
	return `Reads a message from standard input and queues it. Every local user may run it. Mail for local names goes to provider.contact, or else to the postmaster, who also gets the bounces.

The sender is always the calling user on this host. Another From, or -f ADDRESS, becomes the Reply-To. A user may write to 100 recipients at once, and then to one per minute. While the node is down or has no majority, the message waits encrypted in /var/spool/altmail-sendmail.

-t adds the recipients in To, Cc and Bcc. With -i or -oi, a line with only a dot does not end the message. -F NAME sets the display name, and -r is the same as -f. -bs speaks SMTP on standard input and output. Other flags of Postfix's sendmail are ignored, but -bd, -bp and -bv are refused. There are no aliases, so newaliases does nothing.`
}

func (c *sendmailCmd) Run(e *env) error {
	err := c.sendInput(e)
	if refusal, ok := errors.AsType[*sendmail.Error](err); ok {
		return exit.With(refusal.Code, err)
	}
	return err
}

func (c *sendmailCmd) sendInput(e *env) error {
	o, err := sendmail.ParseArgs(c.Args)
	if err != nil {
		return err
	}
	if o.NoMessage {
		return nil
	}
	send := func(o *sendmail.Options, text []byte) error {
		socket := cmp.Or(os.Getenv(sendmail.SocketVariable), sendmail.DefaultSocket)
		kept, err := sendmail.Send(e.ctx, socket, o, text)
		if kept {
			fmt.Fprintf(e.stderr, "note: the node cannot take mail now; the message waits in %s\n",
				sendmail.FindSpool(socket))
		}
		return err
	}
	readAndSend := func() error {
		if o.SMTP {
			return o.ServeSMTP(e.stdin, e.stdout, send)
		}
		text, err := o.ReadInput(e.stdin)
		if err != nil {
			return err
		}
		return send(o, text)
	}

	// A signal does not end a read of standard input, so that happens in a goroutine.
	done := make(chan error, 1)
	go func() { done <- readAndSend() }()
	select {
	case <-e.ctx.Done():
		return errors.New("interrupted; the message is not confirmed")
	case err := <-done:
		return err
	}
}

// expandProgramName returns the arguments of a process, preceded by the command that its name stands for.
func expandProgramName(argv []string) []string {
	switch filepath.Base(argv[0]) {
	case "sendmail", "send-mail": // BSD mail(1) uses the second
		return append([]string{"sendmail"}, argv[1:]...)
	case "newaliases":
		return []string{"sendmail", "-bi"}
	case "mailq":
		return append([]string{"queue", "list"}, argv[1:]...)
	}
	return argv[1:]
}
