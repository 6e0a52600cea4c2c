package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/term"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type versionCmd struct{ jsonFlag }

func (c *versionCmd) Run(e *env) error {
	v := server.Release()
	if c.JSON {
		_, err := fmt.Fprintf(e.stdout, "{\"version\": %s, \"level\": %d, \"go\": %s}\n", strconv.Quote(v), server.FeatureLevel, strconv.Quote(runtime.Version()))
		return err
	}
	_, err := fmt.Fprintf(e.stdout, "altmail %s, feature level %d, %s %s/%s\n", v, server.FeatureLevel, runtime.Version(), runtime.GOOS, runtime.GOARCH)
	return err
}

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

// listens reports whether a node answers on its socket. A crashed node leaves the
// socket file behind. Only the lock decides whether the stores are in use.
func listens(socket string) bool {
	c, err := net.DialTimeout("unix", socket, time.Second)
	if err != nil {
		return !errors.Is(err, os.ErrNotExist) && !errors.Is(err, syscall.ECONNREFUSED)
	}
	c.Close()
	return true
}

type statsCmd struct {
	configFlag
	jsonFlag
}

func (c *statsCmd) Run(e *env) error {
	a, err := c.dial()
	if err != nil {
		return err
	}
	r, err := unary(e.ctx, a.Stats, &adminpb.StatsRequest{})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	for _, s := range r.Stats {
		if _, err := fmt.Fprintf(e.stdout, "%s=%s\n", s.Name, strconv.FormatFloat(s.Value, 'f', -1, 64)); err != nil {
			return err
		}
	}
	return nil
}

// readPassphrase asks for the keyring's passphrase on the terminal, or takes
// the first line of standard input.
func readPassphrase(e *env) ([]byte, error) {
	if f, ok := e.stdin.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		fmt.Fprint(e.stderr, "Passphrase of the keyring: ")
		b, err := term.ReadPassword(int(f.Fd()))
		fmt.Fprintln(e.stderr)
		return b, err
	}
	return readPassword(e, "-")
}
