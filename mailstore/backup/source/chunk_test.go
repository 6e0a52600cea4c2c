package source

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"testing"

	"filippo.io/age"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/state/machine"
)

// testTable is a table of a view, with one row for each account.
type testTable struct {
	accounts, rowSize int
	growEvery         int // if set, one in so many accounts has a second row
}

type testView struct {
	machine.RowView
	tables []testTable
}

func (v testView) Rows(_ []byte, fn func(key, row []byte) (bool, error)) error {
	for i, table := range v.tables {
		row := make([]byte, table.rowSize)
		for account := range table.accounts {
			key := binary.BigEndian.AppendUint64([]byte{byte(i + 1)}, uint64(account))
			if _, err := fn(key, row); err != nil {
				return err
			}
			if table.growEvery == 0 || account%table.growEvery != 0 {
				continue
			}
			if _, err := fn(append(key, 1), row); err != nil {
				return err
			}
		}
	}
	return nil
}

// testChunk identifies a chunk of a testView, whose rows do not change.
type testChunk struct {
	from       string
	rows, size int
}

func listChunks(t *testing.T, sizes []chunkSize, tables ...testTable) (chunks []testChunk) {
	err := walkChunks(testView{tables: tables}, sizes, func(from []byte, rows int, records []byte) error {
		chunks = append(chunks, testChunk{string(from), rows, len(records)})
		return nil
	})
	testkit.NoError(t, err)
	return chunks
}

// countNewBytes returns the size of the chunks that a puller with the former ones must fetch.
func countNewBytes(former, current []testChunk) (n int) {
	known := map[testChunk]bool{}
	for _, c := range former {
		known[c] = true
	}
	for _, c := range current {
		if !known[c] {
			n += c.size
		}
	}
	return n
}

// TestSmallChangeMovesFewBytes adds a row for 200 of 20,000 accounts, behind a large table.
func TestSmallChangeMovesFewBytes(t *testing.T) {
	large := testTable{accounts: 30_000, rowSize: 10_000}
	before := listChunks(t, chunkSizes, large, testTable{accounts: 20_000, rowSize: 600})
	after := listChunks(t, chunkSizes, large, testTable{accounts: 20_000, rowSize: 600, growEvery: 100})
	if n := countNewBytes(before, after) / 200; n < 600 || n > 8<<10 {
		t.Errorf("each new row moves %d bytes", n)
	}
}

func TestChunksOfLargeTable(t *testing.T) {
	table := testTable{accounts: 500_000, rowSize: 1000}
	chunks := listChunks(t, chunkSizes, table)
	uniform := listChunks(t, []chunkSize{{1 << 40, 16 << 10, 64 << 10}}, table) // as in version 0.1.0
	if n := len(chunks) - len(uniform); n > 19_000 {
		t.Errorf("the small chunks add %d", n)
	}
	if n := countNewBytes(uniform, chunks); n > 257<<20 {
		t.Errorf("the first pull after an upgrade moves %d bytes", n)
	}
	// All nodes must cut alike, or a pull from another one moves everything again.
	if sum := fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, chunks))); sum != "b80b58773c6956b9" {
		t.Errorf("the ends of the chunks have changed: %s", sum)
	}

	table.growEvery = table.accounts
	if n := countNewBytes(chunks, listChunks(t, chunkSizes, table)); n > 512<<10 {
		t.Errorf("a row that shifts all stretches moves %d bytes", n)
	}
}

func TestOversizeRowIsAChunk(t *testing.T) {
	chunks := listChunks(t, chunkSizes, testTable{accounts: 2, rowSize: maxChunk}, testTable{accounts: 1})
	if len(chunks) != 3 || slices.ContainsFunc(chunks, func(c testChunk) bool { return c.rows != 1 }) {
		t.Errorf("got %v", chunks)
	}
}

func TestLargeSealsGetLargeChunks(t *testing.T) {
	classic, err := age.GenerateX25519Identity()
	testkit.NoError(t, err)
	hybrid, err := age.GenerateHybridIdentity()
	testkit.NoError(t, err)
	for _, c := range []struct {
		recipient  age.Recipient
		count, KiB int
	}{
		{classic.Recipient(), 3, 4},
		{hybrid.Recipient(), 1, 16},
		{hybrid.Recipient(), 8, 80},
	} {
		sealer, err := wire.NewSealer([32]byte{}, nil, slices.Repeat([]age.Recipient{c.recipient}, c.count))
		testkit.NoError(t, err)
		_, empty, err := sealer.Chunk(0, nil)
		testkit.NoError(t, err)
		if first := chooseChunkSizes(len(empty))[0]; first.min+first.extra != c.KiB<<10 {
			t.Errorf("%d of %T: %+v", c.count, c.recipient, first)
		}
	}
}
