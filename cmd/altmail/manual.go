package main

import (
	"io"
	"os"
	"path/filepath"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/cmd/altmail/manual"
	"altmail.se/altmail/cmd/altmail/server"
)

type completionCmd struct {
	Shell string `arg:"" enum:"bash,zsh" help:"bash or zsh."`
}

func (c *completionCmd) Run(e *env) error {
	p, err := kong.New(&cli{}, kong.Name("altmail"))
	if err != nil {
		return err
	}
	format := manual.FormatBash
	if c.Shell == "zsh" {
		format = manual.FormatZsh
	}
	_, err = io.WriteString(e.stdout, format(p.Model.Node))
	return err
}

type manCmd struct {
	Dir  string `arg:"" type:"path" help:"Directory for man1 and man5."`
	Date string `required:"" help:"Date in the footer of the pages." placeholder:"YYYY-MM-DD"`
}

func (c *manCmd) Run(*env) error {
	p, err := kong.New(&cli{}, kong.Name("altmail"))
	if err != nil {
		return err
	}
	pages := manual.FormatPages(p.Model.Node, server.Release(), c.Date)
	for name, text := range pages {
		path := filepath.Join(c.Dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}
