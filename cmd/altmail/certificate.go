package main

import (
	"cmp"
	"fmt"

	"altmail.se/altmail/frontend/admin/adminpb"
)

type certificateCmd struct {
	List  certificateListCmd  `cmd:"" help:"List the certificates, and why one is missing or not renewed."`
	Renew certificateRenewCmd `cmd:"" help:"Order certificates now, without waiting for the next attempt."`
}

type certificateListCmd struct {
	configFlag
	jsonFlag
}

func (c *certificateListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListCertificates(e.ctx, &adminpb.ListCertificatesRequest{})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	if len(r.Certificates) == 0 {
		fmt.Fprintln(e.stderr, "this node has only its self-signed certificate; "+
			"set tls.cert_file, or run altmail config set acme.directory URL")
		return nil
	}
	var rows [][]string
	for _, c := range r.Certificates {
		rows = append(rows, []string{c.Name, c.State, cmp.Or(c.Expires, "-"), cmp.Or(c.Renews, "-"), cmp.Or(c.Issuer, "-")})
	}
	if err := printTable(e.stdout, []string{"NAME", "STATE", "EXPIRES", "RENEWS", "ISSUER"}, rows); err != nil {
		return err
	}
	for _, c := range r.Certificates {
		if c.Problem != "" {
			fmt.Fprintf(e.stdout, "! %s: %s\n", c.Name, c.Problem)
		}
	}
	return nil
}

type certificateRenewCmd struct {
	configFlag
	jsonFlag
	Name string `arg:"" optional:"" help:"A name or a mail domain, ordered even if it is not due. Default: all that are missing or due."`
}

func (c *certificateRenewCmd) Run(e *env, a adminClient) error {
	r, err := a.RenewCertificates(e.ctx, &adminpb.RenewCertificatesRequest{Name: c.Name})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	for _, name := range r.Names {
		fmt.Fprintln(e.stdout, "ordering", name)
	}
	if len(r.Names) == 0 {
		fmt.Fprintln(e.stderr,
			"no certificate is missing or due; to replace one anyway, run altmail certificate renew NAME")
	} else {
		fmt.Fprintln(e.stderr, "altmail certificate list shows the result")
	}
	return nil
}
