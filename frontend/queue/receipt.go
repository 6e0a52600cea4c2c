package queue

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
)

// ReceiptSlots is the number of receipts that a ReceiptFile holds. Frozen.
const ReceiptSlots = 256

const (
	slotSize       = 64 // divides a sector, so that a write cannot damage another slot
	receiptVersion = 1
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Receipt says that a server has accepted an attempt's message. It names no address.
type Receipt struct {
	Group     cluster.GroupID
	Entry     mailstore.EntryID
	Attempt   uint32
	Delivered uint64 // bit n stands for recipient n of the entry
	PassedDSN bool   // the server got the DSN parameters
}

func (r Receipt) encode() []byte {
	b := make([]byte, slotSize)
	b[0] = receiptVersion
	if r.PassedDSN {
		b[1] = 1
	}
	binary.BigEndian.PutUint32(b[4:], uint32(r.Group))
	copy(b[8:], r.Entry[:])
	binary.BigEndian.PutUint32(b[24:], r.Attempt)
	binary.BigEndian.PutUint64(b[28:], r.Delivered)
	binary.BigEndian.PutUint32(b[slotSize-4:], crc32.Checksum(b[:slotSize-4], castagnoli))
	return b
}

// decodeReceipt returns false for a slot that is empty or damaged.
func decodeReceipt(b []byte) (Receipt, bool) {
	r := Receipt{
		Group:     cluster.GroupID(binary.BigEndian.Uint32(b[4:])),
		Entry:     mailstore.EntryID(b[8:24]),
		Attempt:   binary.BigEndian.Uint32(b[24:]),
		Delivered: binary.BigEndian.Uint64(b[28:]),
		PassedDSN: b[1] == 1,
	}
	return r, string(r.encode()) == string(b)
}

// ReceiptSlot is a place in a ReceiptFile.
type ReceiptSlot int

// ReceiptFile keeps a remote server's acceptance of a message on this node's disk until
// the cluster has recorded it. A node that restarts meanwhile therefore sends no second copy
// (RFC 1047). docs/formats/mailstore.md gives the format.
//
// Its size is fixed, so a full disk does not stop it. It is safe
// for concurrent use.
type ReceiptFile struct {
	f    *os.File
	free chan ReceiptSlot
	// Found holds the receipts that OpenReceipts has read. They keep their slots until Erase.
	Found map[ReceiptSlot]Receipt
}

// OpenReceipts opens or creates the file.
func OpenReceipts(path string) (*ReceiptFile, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	b := make([]byte, ReceiptSlots*slotSize)
	_, err = f.ReadAt(b, 0)
	if errors.Is(err, io.EOF) {
		err = allocateFile(f, b)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	file := &ReceiptFile{f: f, free: make(chan ReceiptSlot, ReceiptSlots), Found: map[ReceiptSlot]Receipt{}}
	for s := range ReceiptSlot(ReceiptSlots) {
		if r, ok := decodeReceipt(b[s*slotSize:][:slotSize]); ok {
			file.Found[s] = r
		} else {
			file.free <- s
		}
	}
	return file, nil
}

// allocateFile writes the content of a new file, and makes the file durable.
func allocateFile(f *os.File, b []byte) error {
	if _, err := f.WriteAt(b, 0); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(f.Name()))
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), dir.Sync(), dir.Close())
}

// Write stores a receipt in a free slot. It then survives the end of the process, and after
// Sync a loss of power.
func (f *ReceiptFile) Write(r Receipt) (ReceiptSlot, error) {
	select {
	case s := <-f.free:
		_, err := f.f.WriteAt(r.encode(), int64(s)*slotSize)
		if err != nil {
			f.free <- s
			return 0, err
		}
		return s, nil
	default:
		return 0, errors.New("all slots for receipts are in use")
	}
}

// Erase frees a slot, also if it returns an error. The receipt may then be found again.
func (f *ReceiptFile) Erase(s ReceiptSlot) error {
	_, err := f.f.WriteAt(make([]byte, slotSize), int64(s)*slotSize)
	f.free <- s
	return err
}

// Sync makes the written receipts durable.
func (f *ReceiptFile) Sync() error { return f.f.Sync() }

// Close syncs and closes the file.
func (f *ReceiptFile) Close() error { return errors.Join(f.f.Sync(), f.f.Close()) }
