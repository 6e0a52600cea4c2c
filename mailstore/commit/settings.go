package commit

import (
	"context"
	"errors"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
)

// ChangeSetting replaces a cluster setting with the result of change, and retries on
// conflict. It returns any error of change. The caller seals the value.
func (w *Writer) ChangeSetting(ctx context.Context, name string, change func(old []byte) ([]byte, error)) error {
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	for {
		if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
			return err
		}
		r := w.cfg.Directory.Read()
		row, _, err := r.Setting(name)
		if err := errors.Join(err, r.Close()); err != nil {
			return err
		}
		value, err := change(row.Value)
		if err != nil {
			return err
		}
		c := &commandpb.PutSetting{Name: name, Value: value, Expect: &row.Version}
		_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_PutSetting{PutSetting: c}})
		if !errors.Is(err, mailstore.ErrConflict) || ctx.Err() != nil {
			return err
		}
	}
}
