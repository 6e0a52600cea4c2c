package snapshot

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// Fetched is a completely staged and verified state, with the metadata to install it.
type Fetched struct {
	Stage              cluster.Stage
	Index, Term        uint64
	Configuration      raft.Configuration
	ConfigurationIndex uint64
	// SourceTerm was the source's current term: at least the term in which the
	// last entry of the state was committed.
	SourceTerm uint64
}

// Marker returns the marker of the state.
func (f Fetched) Marker() Marker {
	return Marker{
		Index:              f.Index,
		Term:               f.Term,
		Configuration:      f.Configuration,
		ConfigurationIndex: f.ConfigurationIndex,
		Floor:              f.SourceTerm,
		Taken:              time.Now(),
	}
}

// Fetch returns these errors.
var (
	ErrSessionOver = errors.New("the fetch session is over")
	ErrRefused     = errors.New("the source refuses a fetch now")
	// ErrStale means that the source's state is too old for the request.
	ErrStale = errors.New("the source's state is too old")
)

// FetchOptions configure Fetch.
type FetchOptions struct {
	// Call sends one request to the source.
	Call func(ctx context.Context, req []byte) ([]byte, error)
	// Stage begins to receive.
	Stage func(index, term uint64) (cluster.Stage, error)
	// AtLeast is the lowest index that is of use.
	AtLeast uint64
	// Retries is how often one failing read is tried again on the same
	// session, with growing pauses. Default: 8.
	Retries int
	// ReadTimeout is how long one read may make no progress. Default: 15 s.
	ReadTimeout time.Duration
	// Progress, if set, is called with the number of bytes received so far.
	Progress func(bytes uint64)
}

// Fetch copies a state from a source into a stage and verifies it. A broken
// connection is resumed on the same session from the last block staged.
func Fetch(ctx context.Context, o FetchOptions) (f Fetched, err error) {
	if o.Retries == 0 {
		o.Retries = 8
	}
	if o.ReadTimeout == 0 {
		o.ReadTimeout = 15 * time.Second
	}
	resp, err := callWithRetry(ctx, o, []byte{opOpen})
	if err != nil {
		return f, err
	}
	id, digest, err := f.decodeOpen(resp)
	if err != nil {
		return f, err
	}
	defer func() {
		if f.Stage != nil && err != nil {
			err = errors.Join(err, f.Stage.Abort())
			f.Stage = nil
		}
		// A failure to close does not fail the fetch, because an unclosed session expires.
		cctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(o.ReadTimeout, cluster.CallTimeout))
		defer cancel()
		_, closeErr := o.Call(cctx, binary.BigEndian.AppendUint64([]byte{opClose}, id))
		if err != nil && closeErr != nil {
			err = errors.Join(err, closeErr)
		}
	}()
	if f.Index < o.AtLeast {
		return f, fmt.Errorf("%w: %d below %d", ErrStale, f.Index, o.AtLeast)
	}
	f.Stage, err = o.Stage(f.Index, f.Term)
	if err != nil {
		return f, fmt.Errorf("stage state: %w", err)
	}
	if err := copyBlocks(ctx, o, id, f.Stage); err != nil {
		return f, err
	}
	if err := f.Stage.Verify(digest); err != nil {
		return f, fmt.Errorf("stage state: %w", err)
	}
	return f, nil
}

// copyBlocks reads all blocks of a session into a stage.
func copyBlocks(ctx context.Context, o FetchOptions, session uint64, stage cluster.Stage) error {
	var received uint64
	for {
		after := stage.Next()
		req := binary.BigEndian.AppendUint64([]byte{opRead}, session)
		req = binary.BigEndian.AppendUint32(req, MaxBlock)
		req = binary.BigEndian.AppendUint16(req, uint16(len(after)))
		resp, err := callWithRetry(ctx, o, append(req, after...))
		if err != nil {
			return err
		}
		block, _, done, err := decodeRead(resp)
		if err != nil {
			return err
		}

		if len(block) > 0 {
			if err := stage.Write(block); err != nil {
				return fmt.Errorf("stage state: %w", err)
			}
		}
		received += uint64(len(block))
		if o.Progress != nil {
			o.Progress(received)
		}
		if done {
			return nil
		}
	}
}

// decodeResponse returns the content of a source's response, or the error that its status names.
func decodeResponse(resp []byte) ([]byte, error) {
	if len(resp) < 1 {
		return nil, fmt.Errorf("%w: fetch response", errMalformed)
	}
	switch resp[0] {
	case statusOK:
		return resp[1:], nil
	case statusNoSess:
		return nil, ErrSessionOver
	case statusRefused:
		return nil, ErrRefused
	}
	return nil, fmt.Errorf("%w: fetch status %d", errMalformed, resp[0])
}

// callWithRetry sends a request, and again after a failure of the connection: reads are
// repeatable on a session.
func callWithRetry(ctx context.Context, o FetchOptions, req []byte) ([]byte, error) {
	pause := 20 * time.Millisecond
	for try := 0; ; try++ {
		cctx, cancel := cluster.WithStallTimeout(cluster.WithBulk(ctx), o.ReadTimeout)
		resp, err := o.Call(cctx, req)
		cancel()
		if err == nil {
			return decodeResponse(resp)
		}
		if ctx.Err() != nil || try == o.Retries {
			return nil, fmt.Errorf("fetch state: %w", err)
		}
		t := time.NewTimer(pause)
		select {
		case <-ctx.Done():
			t.Stop()
			return nil, fmt.Errorf("fetch state: %w", ctx.Err())
		case <-t.C:
		}
		pause = min(2*pause, 2*time.Second)
	}
}

func (f *Fetched) decodeOpen(b []byte) (id uint64, digest cluster.Digest, err error) {
	if len(b) < 8*4+16+8 {
		return 0, digest, fmt.Errorf("%w: fetch response", errMalformed)
	}
	id = binary.BigEndian.Uint64(b)
	f.Index = binary.BigEndian.Uint64(b[8:])
	f.Term = binary.BigEndian.Uint64(b[16:])
	f.SourceTerm = binary.BigEndian.Uint64(b[24:])
	copy(digest[:], b[32:])
	f.ConfigurationIndex = binary.BigEndian.Uint64(b[48:])
	var rest []byte
	f.Configuration, rest, err = DecodeConfiguration(b[56:])
	if err != nil {
		return 0, digest, err
	}
	isEmpty := f.Index == 0 || f.Term == 0
	isConsistent := f.SourceTerm >= f.Term && f.ConfigurationIndex <= f.Index
	if len(rest) != 0 || isEmpty || !isConsistent {
		return 0, digest, fmt.Errorf("%w: fetch response", errMalformed)
	}
	return id, digest, nil
}

func decodeRead(b []byte) (block, next []byte, done bool, err error) {
	if len(b) < 3 || b[0] > 1 {
		return nil, nil, false, fmt.Errorf("%w: fetch response", errMalformed)
	}
	n := int(binary.BigEndian.Uint16(b[1:]))
	if len(b) < 3+n || len(b)-3-n > MaxBlock+blockSlack {
		return nil, nil, false, fmt.Errorf("%w: fetch response", errMalformed)
	}
	block, next = b[3+n:], b[3:3+n]
	if len(block) == 0 && b[0] == 0 {
		return nil, nil, false, fmt.Errorf("%w: an empty block that is not the last", errMalformed)
	}
	return block, next, b[0] == 1, nil
}
