package migrate

import "context"

// Restorer stores messages from a backup in batches, as new messages. It is not safe for
// concurrent use.
type Restorer struct {
	// Stored counts the messages that the node has stored, and DroppedKeywords the keywords
	// that it has left out.
	Stored, DroppedKeywords int

	sink    Sink
	opened  map[string]bool
	mailbox string // of batch
	batch   []*Message
	bytes   int
}

// BeginRestore returns a Restorer for a sink that stores a restore.
func BeginRestore(ctx context.Context, sink Sink) (*Restorer, error) {
	if err := sink.Begin(ctx); err != nil {
		return nil, err
	}
	return &Restorer{sink: sink, opened: map[string]bool{}}, nil
}

// Add stores a message in a mailbox, at the latest with the next Flush. It keeps the message.
func (r *Restorer) Add(ctx context.Context, mailbox string, m *Message) error {
	if mailbox != r.mailbox || len(r.batch) >= batchMessages || r.bytes+len(m.Raw) > batchBytes {
		if err := r.Flush(ctx); err != nil {
			return err
		}
	}
	if !r.opened[mailbox] {
		if _, err := r.sink.Open(ctx, Mailbox{Name: mailbox}, 0); err != nil {
			return err
		}
		r.opened[mailbox] = true
	}
	r.mailbox = mailbox
	r.batch = append(r.batch, m)
	r.bytes += len(m.Raw)
	return nil
}

// Flush stores the messages that Add has kept. After an error, the first ones may be stored.
func (r *Restorer) Flush(ctx context.Context) error {
	batch := r.batch
	if len(batch) == 0 {
		return nil
	}
	r.batch = nil
	r.bytes = 0
	dropped, err := r.sink.Append(ctx, r.mailbox, false, batch)
	if err != nil {
		return err
	}
	r.Stored += len(batch)
	r.DroppedKeywords += dropped
	return nil
}
