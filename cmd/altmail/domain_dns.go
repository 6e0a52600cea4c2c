package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type domainDNSCmd struct {
	configFlag
	jsonFlag
	Domain string `arg:"" help:"The domain."`
}

func (c *domainDNSCmd) Run(e *env) error {
	a, err := c.dial()
	if err != nil {
		return err
	}
	r, err := callAdmin(e.ctx, a.DomainRecords, &adminpb.DomainRequest{Domain: c.Domain})
	if err != nil {
		return err
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else {
		err = printZone(e.stdout, r)
	}
	printNotes(e, r.Notes)
	if err == nil && len(r.SilentNodes) > 0 {
		return exit.Errorf(exit.Partly, "the MX and SPF records are incomplete: no answer from %s", strings.Join(r.SilentNodes, ", "))
	}
	return err
}

type domainDKIMCmd struct {
	Rotate domainDKIMRotateCmd `cmd:"" help:"Create new DKIM keys and print their records. Run it again to sign with them once DNS shows the records."`
}

type domainDKIMRotateCmd struct {
	configFlag
	Domain  string `arg:"" help:"The domain."`
	Restart bool   `help:"Discard keys that wait for their records, and create new ones. Use it after a theft."`
}

func (c *domainDKIMRotateCmd) Run(e *env) error {
	a, err := c.dial()
	if err != nil {
		return err
	}
	r, err := callAdmin(e.ctx, a.RotateDKIM, &adminpb.RotateDKIMRequest{Domain: c.Domain, Restart: c.Restart})
	if err != nil {
		return err
	}
	err = printZone(e.stdout, r)
	printNotes(e, r.Notes)
	return err
}

// printZone prints records as a zone file (RFC 1035 section 5.1).
func printZone(w io.Writer, r *adminpb.DomainRecordsResponse) error {
	var b strings.Builder
	comment := ""
	for _, rec := range r.Records {
		if rec.Comment != comment {
			comment = rec.Comment
			fmt.Fprintf(&b, "; %s\n", comment)
		}
		fmt.Fprintf(&b, "%s. IN %s", rec.Name, rec.Type)
		if rec.Type == "TXT" {
			// A string has at most 255 bytes (RFC 1035 section 3.3). No value needs escapes.
			for piece := range slices.Chunk([]byte(rec.Value), 255) {
				fmt.Fprintf(&b, ` "%s"`, piece)
			}
		} else {
			b.WriteString(" " + rec.Value)
		}
		b.WriteByte('\n')
	}
	_, err := io.WriteString(w, b.String())
	return err
}
