package main

import (
	"fmt"
	"strconv"

	"altmail.se/altmail/frontend/admin/adminpb"
)

type statsCmd struct {
	configFlag
	jsonFlag
}

func (c *statsCmd) Run(e *env, a adminClient) error {
	r, err := a.Stats(e.ctx, &adminpb.StatsRequest{})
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
