package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/domain/zone"
)

type domainDNSCmd struct {
	configFlag
	jsonFlag
	Domain string `arg:"" optional:"" help:"The domain. Without one, --check checks all."`
	Check  bool   `help:"Compare the records with the authoritative servers, and print the lines to change. Exits 3 if there are any."`
	NoSOA  bool   `name:"no-soa" help:"Omit SOA and NS, for an include in an existing zone or for a DNS hoster." excludes:"check"`
}

func (c *domainDNSCmd) checkUsage() error {
	if c.Domain == "" && !c.Check {
		return exit.Errorf(exit.Usage, "name a domain, as in: altmail domain dns example.org")
	}
	return nil
}

func (c *domainDNSCmd) Run(e *env, a adminClient) error {
	if c.Check {
		return c.checkRecords(e, a)
	}
	r, err := a.DomainRecords(e.ctx, &adminpb.DomainRequest{Domain: c.Domain})
	if err != nil {
		return err
	}
	if c.NoSOA {
		r.Head = nil
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else {
		err = printZone(e.stdout, r)
	}
	printNotes(e, r.Notes)
	if len(r.SilentNodes) > 0 {
		r.Gaps = append(r.Gaps, "no answer from "+strings.Join(r.SilentNodes, ", "))
	}
	if err != nil {
		return err
	}
	if len(r.Gaps) > 0 {
		return exit.Errorf(exit.Partly, "the MX and SPF records are incomplete: %s", strings.Join(r.Gaps, "; "))
	}
	return nil
}

func (c *domainDNSCmd) checkRecords(e *env, a adminClient) error {
	domains := []*adminpb.ListDomainsResponse_Domain{{Name: c.Domain}}
	if c.Domain == "" {
		r, err := a.ListDomains(e.ctx, &adminpb.ListDomainsRequest{})
		if err != nil {
			return err
		}
		domains = r.Domains
	}
	all := &adminpb.DomainChecks{Domains: make([]*adminpb.CheckDomainRecordsResponse, len(domains))}
	calls, ctx := errgroup.WithContext(e.ctx)
	calls.SetLimit(8)
	for i, d := range domains {
		calls.Go(func() (err error) {
			all.Domains[i], err = a.CheckDomainRecords(ctx, &adminpb.DomainRequest{Domain: d.Name})
			return err
		})
	}
	if err := calls.Wait(); err != nil {
		return err
	}

	var b strings.Builder
	findings := 0
	for _, d := range all.Domains {
		printNotes(e, d.Notes)
		findings += len(d.Findings)
		b.WriteString(formatFindings(d))
	}
	var err error
	if c.JSON {
		err = printJSON(e.stdout, all)
	} else {
		_, err = io.WriteString(e.stdout, b.String())
	}
	if err != nil {
		return err
	}
	if findings > 0 {
		return exit.Errorf(exit.Partly, "findings in DNS: %d", findings)
	}
	return nil
}

// formatFindings returns the result of a check, with the lines to change.
func formatFindings(d *adminpb.CheckDomainRecordsResponse) string {
	if len(d.Findings) == 0 {
		return d.Domain + ": the records are correct\n"
	}
	var b strings.Builder
	for _, f := range d.Findings {
		if f.Optional {
			b.WriteString("(optional) ")
		}
		fmt.Fprintf(&b, "%s %s: %s\n", f.Name, f.Type, f.Problem)
		for _, line := range f.Remove {
			fmt.Fprintf(&b, "  remove: %s\n", line)
		}
		for _, line := range f.Add {
			fmt.Fprintf(&b, "  add:    %s\n", line)
		}
	}
	return b.String()
}

type domainDKIMCmd struct {
	Rotate domainDKIMRotateCmd `cmd:"" help:"Create new DKIM keys and print their records. Run it again to sign with them once DNS shows the records."`
}

type domainDKIMRotateCmd struct {
	configFlag
	jsonFlag
	Domain  string `arg:"" help:"The domain."`
	Restart bool   `help:"Discard keys that wait for their records, and create new ones. Use it after a theft."`
}

func (c *domainDKIMRotateCmd) Run(e *env, a adminClient) error {
	r, err := a.RotateDKIM(e.ctx, &adminpb.RotateDKIMRequest{Domain: c.Domain, Restart: c.Restart})
	if err != nil {
		return err
	}
	err = printZone(c.textOutput(e), r)
	printNotes(e, r.Notes)
	return c.printResult(e, r, err)
}

// printZone prints records as a zone file (RFC 1035 section 5.1).
func printZone(w io.Writer, r *adminpb.DomainRecordsResponse) error {
	var b strings.Builder
	comment := ""
	for _, rec := range slices.Concat(r.Head, r.Records) {
		if rec.Comment != comment {
			comment = rec.Comment
			fmt.Fprintf(&b, "; %s\n", comment)
		}
		fmt.Fprintln(&b, zone.Record{Name: rec.Name, Type: rec.Type, Value: rec.Value, TTL: rec.Ttl})
	}
	_, err := io.WriteString(w, b.String())
	return err
}
