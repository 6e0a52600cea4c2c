package main

import (
	"bytes"
	"fmt"
	"slices"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/backup/repo"
)

const (
	// repairRound bounds the ids in memory. Each round reads the repository's index once.
	repairRound = 1 << 20
	// lostPerCall is the number of bodies that one call declares lost.
	lostPerCall = 1000
)

type bucketRepairCmd struct {
	configFlag
	jsonFlag
	repoFlag
	AcceptRisk []string `help:"lose-messages: declare the bodies lost that the backup lacks too." placeholder:"RISK" enum:"lose-messages"`
	Quiet      bool     `help:"Print only the result." short:"q"`
}

// bucketRepair is one run of the command.
type bucketRepair struct {
	*bucketRepairCmd
	e        *env
	admin    adminClient
	backup   *repo.Repo
	progress *bar

	found, examined int
	repaired        uint64
	lacking         int    // missing objects that the backup lacks too
	declared        uint64 // of those, now lost
	stillLost       int    // lost before, and not in the backup
}

func (c *bucketRepairCmd) Run(e *env, a adminClient) (err error) {
	r := &bucketRepair{bucketRepairCmd: c, e: e, admin: a, progress: newBar(e.stderr, c.Quiet)}
	r.backup, err = c.open(e.ctx)
	if err != nil {
		return err
	}
	err = r.repairGroups()
	r.progress.end()
	if err != nil {
		return fmt.Errorf("%w; %d bodies were repaired, and the same command continues", explainRepoError(err), r.repaired)
	}
	fmt.Fprintf(c.textOutput(e), "%s restored from the backup\n", formatCount(r.repaired, "body", "bodies"))
	if r.stillLost > 0 {
		fmt.Fprintf(c.textOutput(e), "%s lost earlier or missing on this node, and not in this backup\n",
			formatCount(r.stillLost, "body", "bodies"))
	}
	switch {
	case r.declared > 0:
		err = exit.Errorf(exit.Partly, "%s declared lost; the messages are shown without content",
			formatCount(r.declared, "body", "bodies"))
	case r.lacking > 0 && len(c.AcceptRisk) == 0:
		err = exit.Errorf(exit.Partly, "the backup lacks %s too; altmail bucket status names the messages. "+
			"Try another repository, or give them up with --accept-risk=lose-messages",
			formatCount(r.lacking, "body", "bodies"))
	}
	return c.printResult(e, object{
		"repaired":      r.repaired,
		"not_in_backup": r.lacking,
		"declared_lost": r.declared,
		"lost_earlier":  r.stillLost,
	}, err)
}

// repairGroups repairs the lost bodies of each group, and with a bucket also its missing objects.
func (r *bucketRepair) repairGroups() error {
	b, err := r.admin.ShowBucket(r.e.ctx, &adminpb.ShowBucketRequest{})
	if err != nil {
		return err
	}
	for _, g := range b.Groups {
		if err := r.repairGroup(g.Group, true); err != nil {
			return err
		}
		if !b.Attached {
			continue
		}
		if err := r.repairGroup(g.Group, false); err != nil {
			return err
		}
	}
	return nil
}

// repairGroup repairs a group's lost bodies, or its missing objects.
func (r *bucketRepair) repairGroup(group uint32, lost bool) error {
	var round []repo.Body
	request := &adminpb.ListMissingBodiesRequest{Group: group, Lost: lost}
	for {
		page, err := r.admin.ListMissingBodies(r.e.ctx, request)
		if err != nil {
			return err
		}
		if own := repo.Lineage(page.Cluster); own != r.backup.Cluster() {
			return fmt.Errorf("%w: it belongs to %s, not to %s", repo.ErrOther, r.backup.Cluster(), own)
		}
		for _, id := range page.Ids {
			round = append(round, repo.Body{ID: repo.ID(id)})
		}
		r.progress.show(fmt.Sprintf("group %d: %d missing bodies found", group, len(round)), 0, 0)
		isLastPage := len(page.Next) == 0
		if len(round) >= repairRound || (isLastPage && len(round) > 0) {
			if err := r.repairBodies(group, round, lost); err != nil {
				return err
			}
			round = nil
		}
		if isLastPage {
			return nil
		}
		request.After = page.Next
	}
}

// repairBodies sends the bodies that the backup has, and gives up the others if that is allowed.
func (r *bucketRepair) repairBodies(group uint32, list []repo.Body, lost bool) error {
	slices.SortFunc(list, func(a, b repo.Body) int { return bytes.Compare(a.ID[:], b.ID[:]) })
	list = slices.Compact(list)
	r.found += len(list)
	if err := r.backup.SelectBodies(r.e.ctx, list); err != nil {
		return err
	}
	stream, err := r.admin.RepairBodies(r.e.ctx)
	if err != nil {
		return err
	}
	lacking, sendErr := r.sendBodies(group, list, stream.Send)
	// The reason for a refusal is in the node's response, not in the stream error.
	resp, err := stream.CloseAndReceive()
	if err != nil {
		return err
	}
	r.repaired += resp.Repaired
	if sendErr != nil {
		return sendErr
	}

	if lost {
		r.stillLost += len(lacking)
		return nil
	}
	r.lacking += len(lacking)
	if len(r.AcceptRisk) == 0 {
		return nil
	}
	for ids := range slices.Chunk(lacking, lostPerCall) {
		resp, err := r.admin.DeclareBodiesLost(r.e.ctx, &adminpb.DeclareBodiesLostRequest{
			Group:      group,
			Ids:        ids,
			AcceptRisk: r.AcceptRisk,
		})
		if err != nil {
			return err
		}
		r.declared += resp.Lost
	}
	return nil
}

// sendBodies returns the ids of the bodies that the backup lacks.
func (r *bucketRepair) sendBodies(
	group uint32, list []repo.Body, send func(*adminpb.RepairBodiesRequest) error,
) (lacking [][]byte, err error) {
	err = r.backup.GetBodies(r.e.ctx, list, func(f repo.Fetched) error {
		r.examined++
		r.progress.showCount("repairing", r.examined, r.found, "bodies")
		if f.Lost != nil {
			lacking = append(lacking, bytes.Clone(f.ID[:]))
			return nil
		}
		for data := f.Data; len(data) > 0; {
			n := min(len(data), octetsStep)
			if err := send(&adminpb.RepairBodiesRequest{Group: group, Data: data[:n], Last: n == len(data)}); err != nil {
				return err
			}
			data = data[n:]
		}
		return nil
	})
	return lacking, err
}
