package group

import "context"

// Shrink trims the log in the background and rewrites its file, which otherwise keeps
// the size that it had under the highest load. It is meant for a quiet moment.
func (g *Group) Shrink() {
	select {
	case g.shrinkSoon <- struct{}{}:
	default:
	}
}

func (g *Group) shrink() error {
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.CallWait)
	g.look(ctx)
	cancel()
	if err := g.Trim(); err != nil || g.down() != nil {
		return err
	}
	first, err := g.store.FirstIndex()
	if err != nil {
		return err
	}
	// Readers wait during the copy, so a long log for an absent member is left alone. So
	// is a log that has lost no entry since the last copy.
	if g.health.kept.newest(2*keptFloor) > first || g.shrunk.Swap(first) == first {
		return nil
	}
	return g.store.Compact()
}
