package queue

import (
	"encoding/hex"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

var sampleReceipt = Receipt{Group: 1, Entry: mailstore.EntryID{2, 15: 3}, Attempt: 4, Delivered: 1<<49 | 5, PassedDSN: true}

func TestReceiptGolden(t *testing.T) {
	const want = "010100000000000102000000000000000000000000000003000000040002000000000005000000000000000000000000000000000000000000000000912f5ab8"
	if got := hex.EncodeToString(sampleReceipt.encode()); got != want {
		t.Errorf("got %s", got)
	}
}

func TestReceiptsAfterReopen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "receipts")
	f, err := OpenReceipts(path)
	testkit.NoError(t, err)
	want := map[ReceiptSlot]Receipt{}
	for n := range uint32(ReceiptSlots) {
		slot, err := f.Write(Receipt{Attempt: n})
		testkit.NoError(t, err)
		want[slot] = Receipt{Attempt: n}
	}
	if _, err := f.Write(sampleReceipt); err == nil {
		t.Fatal("a receipt has replaced another")
	}
	testkit.NoError(t, f.Erase(7))
	_, err = f.f.WriteAt([]byte{0xff}, 9*slotSize+24)
	testkit.NoError(t, err)
	delete(want, 7)
	delete(want, 9)
	testkit.NoError(t, f.Close())

	f, err = OpenReceipts(path)
	testkit.NoError(t, err)
	defer f.Close()
	if !maps.Equal(f.Found, want) {
		t.Errorf("found %d receipts, want %d", len(f.Found), len(want))
	}
	if slot, err := f.Write(sampleReceipt); err != nil || slot != 7 {
		t.Errorf("slot %d, %v", slot, err)
	}
	if info, err := os.Stat(path); err != nil || info.Size() != ReceiptSlots*slotSize {
		t.Errorf("%v, %v", info, err)
	}
}

func FuzzDecodeReceipt(f *testing.F) {
	f.Add(sampleReceipt.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		b = append(b, make([]byte, slotSize)...)[:slotSize]
		if r, ok := decodeReceipt(b); ok && (b[0] != receiptVersion || string(r.encode()) != string(b)) {
			t.Errorf("%x decodes as %+v", b, r)
		}
	})
}
