package main

import (
	"fmt"
	"runtime"
	"strconv"

	"altmail.se/altmail/cmd/altmail/server"
)

type versionCmd struct{ jsonFlag }

func (c *versionCmd) Run(e *env) error {
	v := server.Release()
	if c.JSON {
		_, err := fmt.Fprintf(e.stdout, "{\"version\": %s, \"level\": %d, \"go\": %s}\n",
			strconv.Quote(v), server.FeatureLevel, strconv.Quote(runtime.Version()))
		return err
	}
	_, err := fmt.Fprintf(e.stdout, "altmail %s, feature level %d, %s %s/%s\n",
		v, server.FeatureLevel, runtime.Version(), runtime.GOOS, runtime.GOARCH)
	return err
}
