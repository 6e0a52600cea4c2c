package pull

import (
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
	p := s.p
	pr := Progress{Stage: "bodies"}
	if err := p.w.Flush(ctx); err != nil { // makes the lists readable
		return err
	}
	for i, g := range s.groups {
		list, _, err := p.w.ReadLists(ctx, s.parts[i].Lists)
		if err != nil {
			return err
		}
		if err := p.w.SelectBodies(ctx, list); err != nil {
			return err
		}
		missing := slices.DeleteFunc(list, func(b repo.Body) bool { return p.w.Has(repo.KindBody, b.ID) })
		for _, b := range missing {
			pr.All += int64(b.Size)
			pr.Of++
		}
		p.o.OnProgress(pr)
		gone := map[repo.ID]bool{}
		unavailable := map[repo.ID]bool{}
		for len(missing) > 0 {
			var left []repo.Body // nobody had them this time
			if err := p.retryOnNodes(ctx, func(n *node) error {
				for len(missing) > 0 {
					rest, err := s.requestBodies(ctx, n, g, missing, gone, unavailable, &pr)
					left = append(left, rest.nowhere...)
					missing = rest.todo
					if err != nil {
						return err
					}
				}
				missing, left = left, nil
				if len(missing) > 0 {
					return fmt.Errorf("%w: %d of group %d", ErrIncomplete, len(missing), g)
				}
				return nil
			}); err != nil {
				// The bucket's failure must not keep all other mail from being backed up.
				isOther := func(b repo.Body) bool { return !unavailable[b.ID] }
				if ctx.Err() != nil || !p.mayHelp(err) || slices.ContainsFunc(missing, isOther) || slices.ContainsFunc(left, isOther) {
					return err
				}
				break
			}
		}
		for _, id := range slices.SortedFunc(maps.Keys(gone), func(a, b repo.ID) int { return slices.Compare(a[:], b[:]) }) {
			s.parts[i].Gone = append(s.parts[i].Gone, id[:]...)
		}
		p.res.Gone += len(gone)
		maps.Copy(s.unavailable, unavailable)
	}
	return nil
}

type rest struct{ todo, nowhere []repo.Body }

// requestBodies asks for the first bodies of todo.
func (s *session) requestBodies(ctx context.Context, n *node, g uint32, todo []repo.Body, gone, unavailable map[repo.ID]bool, pr *Progress) (rest, error) {
	var req []byte
	size, count := int64(0), 0
	for count < len(todo) && count < fetchCount && (count == 0 || size+int64(todo[count].Size) <= fetchBytes) {
		req = append(req, todo[count].ID[:]...)
		size += int64(todo[count].Size)
		count++
	}
	out := rest{}
	got := 0
	err := n.readFrames(ctx, "POST", "fetch", url.Values{"group": {strconv.FormatUint(uint64(g), 10)}}, req, func(k wire.Kind, b []byte) error {
		if got >= count || len(b) < 32 || repo.ID(b[:32]) != todo[got].ID {
			return wire.ErrStream
		}
		want := todo[got]
		switch {
		case k == wire.KindBody && len(b)-32 == int(want.Size):
			if err := s.p.storeObject(ctx, repo.KindBody, want.ID, b[32:]); err != nil {
				return err
			}
			s.p.res.Bodies++
			s.p.res.New += int64(want.Size)
		case k == wire.KindGone:
			gone[want.ID] = true
		case k == wire.KindNotHere, k == wire.KindUnavailable:
			if k == wire.KindUnavailable {
				unavailable[want.ID] = true
			}
			out.nowhere = append(out.nowhere, want)
			got++
			return nil
		default:
			return wire.ErrStream
		}
		delete(unavailable, want.ID)
		got++
		pr.Done += int64(want.Size)
		pr.Objects++
		s.p.o.OnProgress(*pr)
		return nil
	})
	out.todo = todo[got:]
	if err != nil {
		return out, err
	}
	if got != count {
		return out, wire.ErrStream
	}
	return out, nil
}
