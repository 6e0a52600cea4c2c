package pull

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"

	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
)

// Sizes of one request for bodies.
const (
	fetchBytes = 8 << 20
	fetchCount = 1024
)

// fetchBodies fetches the bodies that the repository lacks, from any node. It holds the
// list of one group at a time.
func (s *session) fetchBodies(ctx context.Context) error {
	if err := s.p.w.Flush(ctx); err != nil { // makes the lists readable
		return err
	}
	progress := Progress{Stage: "bodies"}
	for i := range s.groups {
		if err := s.fetchGroupBodies(ctx, i, &progress); err != nil {
			return err
		}
	}
	return nil
}

// fetchGroupBodies fetches the missing bodies of the i-th group, and notes those that are gone.
func (s *session) fetchGroupBodies(ctx context.Context, i int, progress *Progress) error {
	p := s.p
	list, _, err := p.w.ReadLists(ctx, s.parts[i].Lists)
	if err != nil {
		return err
	}
	if err := p.w.SelectBodies(ctx, list); err != nil {
		return err
	}
	f := &bodyFetch{
		p:           p,
		group:       s.groups[i],
		progress:    progress,
		todo:        slices.DeleteFunc(list, func(b repo.Body) bool { return p.w.Has(repo.KindBody, b.ID) }),
		gone:        map[repo.ID]bool{},
		unavailable: map[repo.ID]bool{},
	}
	for _, b := range f.todo {
		progress.All += int64(b.Size)
		progress.Of++
	}
	p.o.OnProgress(*progress)

	if err := f.fetchAll(ctx); err != nil {
		return err
	}

	compareIDs := func(a, b repo.ID) int { return slices.Compare(a[:], b[:]) }
	for _, id := range slices.SortedFunc(maps.Keys(f.gone), compareIDs) {
		s.parts[i].Gone = append(s.parts[i].Gone, id[:]...)
	}
	p.res.Gone += len(f.gone)
	maps.Copy(s.unavailable, f.unavailable)
	return nil
}

// bodyFetch is the fetching of one group's missing bodies.
type bodyFetch struct {
	p        *puller
	group    uint32
	progress *Progress

	todo        []repo.Body      // still to be asked for in this round
	postponed   []repo.Body      // not supplied in this round
	gone        map[repo.ID]bool // expunged since they were listed
	unavailable map[repo.ID]bool // offloaded, and the bucket does not supply them
}

// fetchAll asks the nodes in turn until each body has arrived, is gone or is unavailable.
func (f *bodyFetch) fetchAll(ctx context.Context) error {
	if len(f.todo) == 0 {
		return nil
	}
	err := f.p.retryOnNodes(ctx, func(n *node) error { return f.finishRound(ctx, n) })
	if err == nil {
		return nil
	}
	if ctx.Err() != nil || !f.p.mayHelp(err) {
		return err
	}
	// The bucket's failure must not keep all other mail from being backed up.
	for _, b := range slices.Concat(f.todo, f.postponed) {
		if !f.unavailable[b.ID] {
			return err
		}
	}
	return nil
}

// finishRound asks a node for the rest of this round's bodies. Those that were not supplied make
// up the next round, and the error is then ErrIncomplete.
func (f *bodyFetch) finishRound(ctx context.Context, n *node) error {
	for len(f.todo) > 0 {
		if err := f.requestBodies(ctx, n); err != nil {
			return err
		}
	}
	f.todo, f.postponed = f.postponed, nil
	if len(f.todo) > 0 {
		return fmt.Errorf("%w: %d of group %d", ErrIncomplete, len(f.todo), f.group)
	}
	return nil
}

// requestBodies asks for the first bodies of todo, and removes those that the node answers for.
func (f *bodyFetch) requestBodies(ctx context.Context, n *node) error {
	var ids []byte
	var size int64
	unanswered := 0
	for _, b := range f.todo {
		size += int64(b.Size)
		isTooLarge := unanswered > 0 && size > fetchBytes
		if isTooLarge || unanswered == fetchCount {
			break
		}
		ids = append(ids, b.ID[:]...)
		unanswered++
	}

	query := url.Values{"group": {strconv.FormatUint(uint64(f.group), 10)}}
	err := n.readFrames(ctx, "POST", "fetch", query, ids, func(k wire.Kind, frame []byte) error {
		if unanswered == 0 {
			return wire.ErrStream
		}
		if err := f.takeAnswer(ctx, f.todo[0], k, frame); err != nil {
			return err
		}
		f.todo = f.todo[1:]
		unanswered--
		return nil
	})
	if err != nil {
		return err
	}
	if unanswered > 0 {
		return wire.ErrStream
	}
	return nil
}

// takeAnswer handles the frame that answers for one body.
func (f *bodyFetch) takeAnswer(ctx context.Context, want repo.Body, k wire.Kind, frame []byte) error {
	data, ok := bytes.CutPrefix(frame, want.ID[:])
	if !ok {
		return wire.ErrStream
	}
	switch k {
	case wire.KindBody:
		if len(data) != int(want.Size) {
			return wire.ErrStream
		}
		if err := f.p.storeObject(ctx, repo.KindBody, want.ID, data); err != nil {
			return err
		}
		f.p.res.Bodies++
		f.p.res.New += int64(want.Size)
	case wire.KindGone:
		f.gone[want.ID] = true
	case wire.KindUnavailable:
		f.unavailable[want.ID] = true
		f.postponed = append(f.postponed, want)
		return nil
	case wire.KindNotHere:
		f.postponed = append(f.postponed, want)
		return nil
	default:
		return wire.ErrStream
	}
	delete(f.unavailable, want.ID)
	f.progress.Done += int64(want.Size)
	f.progress.Objects++
	f.p.o.OnProgress(*f.progress)
	return nil
}
