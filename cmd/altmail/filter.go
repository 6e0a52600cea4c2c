package main

import (
	"fmt"

	"altmail.se/altmail/cmd/altmail/exit"
)

type filterCmd struct {
	Setup filterSetupCmd `cmd:"" help:"Start and test this host's spam filter, and make all nodes use theirs."`
}

type filterSetupCmd struct {
	configFlag
	jsonFlag
}

func (c *filterSetupCmd) Run(e *env) error {
	file, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	result, err := c.newSetup(e).RunFilter(e.ctx, file)
	if err != nil {
		return err
	}
	if c.JSON {
		err = writeJSON(e.stdout, result)
	} else {
		_, err = fmt.Fprintln(e.stdout, "The spam filter is on. altmail cluster status names each node where it does not work.")
	}
	if err != nil {
		return err
	}
	if len(result.Warnings) > 0 {
		return exit.Errorf(exit.Partly, "some nodes do not use the filter")
	}
	return nil
}
