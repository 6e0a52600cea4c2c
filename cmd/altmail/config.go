package main

import (
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
)

// configCmd groups the config commands.
type configCmd struct {
	Check  configCheckCmd  `cmd:"" help:"Check that the node can start: settings, files, certificate, ports and names."`
	Show   configShowCmd   `cmd:"" help:"Print the configuration with every default."`
	Sample configSampleCmd `cmd:"" help:"Print a commented configuration."`
}

type configShowCmd struct{ configFlag }

func (c *configShowCmd) Run(e *env) error {
	cfg, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	b, err := cfg.Encode()
	if err != nil {
		return err
	}
	_, err = e.stdout.Write(b)
	return err
}

type configSampleCmd struct {
	Name      string `help:"Name of the node." default:"node1"`
	Advertise string `help:"Address at which the other nodes reach it." default:"node1.example.net:7190"`
}

func (c *configSampleCmd) Run(e *env) error {
	b, err := config.Sample(c.Name, c.Advertise)
	if err != nil {
		return exit.With(exit.Usage, err)
	}
	_, err = e.stdout.Write(b)
	return err
}
