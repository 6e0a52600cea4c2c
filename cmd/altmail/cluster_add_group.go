package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type clusterAddGroupCmd struct {
	configFlag
	jsonFlag
	Group   uint32          `arg:"" optional:"" help:"Number of the group; if it exists, nothing is added. Default: the unfinished one, or else the next." positive:""`
	Timeout config.Duration `help:"How long to wait for all nodes. Default: ${default}." default:"5m" positive:"" placeholder:"DURATION"`
}

func (c *clusterAddGroupCmd) Run(e *env, a adminClient) error {
	ctx, cancel := context.WithTimeout(e.ctx, time.Duration(c.Timeout))
	defer cancel()
	stream, err := a.AddGroup(ctx, &adminpb.AddGroupRequest{Group: c.Group})
	if err != nil {
		return err
	}
	defer stream.Close()
	var begun uint32
	for stream.Receive() {
		r := stream.Msg()
		if r.Ready {
			fmt.Fprintf(c.textOutput(e), "group %d is ready; new accounts go to the group with the fewest\n", r.Group)
			return c.printResult(e, object{"group": r.Group, "ready": true}, nil)
		}
		begun = r.Group
		fmt.Fprintf(e.stderr, "group %d: waiting for %s\n", r.Group, r.WaitsFor)
	}
	err = stream.Err()
	if err == nil { // the stream ended before the group was ready
		err = io.ErrUnexpectedEOF
	}
	if begun == 0 {
		return err
	}
	return c.printResult(e, object{"group": begun, "ready": false},
		exit.Errorf(exit.Partly, "group %d is not finished (%v); run on any node: altmail cluster add-group %[1]d",
			begun, err))
}
