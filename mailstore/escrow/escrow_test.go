package escrow

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// world is a member that keeps the key of a node, and that node's receipt.
type world struct {
	t       *testing.T
	ring    *keyring.Ring
	list    []Deposit
	member  string // address of the node in the member store; none: it is no member
	given   []string
	receipt *Receipt
	key     [keyring.KeySize]byte
	spki    []byte
}

func newWorld(t *testing.T) *world {
	t.Helper()
	dir := t.TempDir()
	file := filepath.Join(dir, "key")
	testkit.NoError(t, keyring.CreateFileKey(file))
	ring := testkit.Must(keyring.Create(filepath.Join(dir, "ring"), keyring.FileSource{Path: file}))
	t.Cleanup(ring.Close)
	testkit.Must(ring.NewRoot())
	w := &world{t: t, ring: ring, member: "localhost:7190", key: testkit.Must(keyring.NewUnlockKey())}
	pkcs8, spki, err := pki.NewGuestKey()
	testkit.NoError(t, err)
	w.spki = spki
	node := cluster.NodeID{3}
	w.list = []Deposit{{Node: node, Guest: spki, Unlock: w.key[:], Created: 1}}
	w.receipt = &Receipt{Version: receiptVersion, Node: node, CA: hex.EncodeToString(make([]byte, 32)), Nodes: []string{"127.0.0.1:1"}, Key: pkcs8}
	return w
}

// dial connects to the member without TLS, which is the transport's to test.
func (w *world) dial(ctx context.Context, addr, proto string, _ [32]byte, cert *tls.Certificate) (net.Conn, error) {
	if proto != Proto || len(cert.Certificate) != 1 {
		w.t.Errorf("asked by %s with %d certificates", proto, len(cert.Certificate))
	}
	store := storetest.New(w.t)
	testkit.NoError(w.t, commit.SetRecord(ctx, store.Commit, Record, w.list))
	s := NewServer(Config{
		Lookup: store.Lookup,
		Member: func(id cluster.NodeID) (string, string, bool) {
			return "n3", w.member, id == cluster.NodeID{3} && w.member != ""
		},
		Released: func(name string) { w.given = append(w.given, name) },
		Log:      slog.New(slog.DiscardHandler),
	})
	if err := s.Admit(w.spki); err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer l.Close()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return nil, err
	}
	in, err := l.Accept()
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	s.Serve(ctx, in, w.spki)
	return c, in.Close()
}

// TestAsk: only a member that asks from its own address gets its key, and every
// release is reported.
func TestAsk(t *testing.T) {
	w := newWorld(t)
	ask := func() ([keyring.KeySize]byte, error) { return w.receipt.Ask(t.Context(), w.dial) }
	if key, err := ask(); err != nil || key != w.key {
		t.Fatalf("%v", err)
	}
	if len(w.given) != 1 || w.given[0] != "n3" {
		t.Fatalf("told of %q", w.given)
	}
	refused := func(what, why string) {
		t.Helper()
		if key, err := ask(); err == nil || !strings.Contains(err.Error(), why) || key != [keyring.KeySize]byte{} {
			t.Errorf("%s: %v", what, err)
		}
	}
	w.member = "192.0.2.7:7190"
	refused("from another address", "came from 127.0.0.1")
	w.member = ""
	refused("no member any more", cluster.ErrNotMember.Error())
	w.member = "127.0.0.1:7190"
	w.list[0].Guest = []byte("another")
	refused("another key", ErrUnknown.Error())
	w.list = nil
	refused("nothing is kept", ErrUnknown.Error())
	if len(w.given) != 1 {
		t.Fatalf("told of %q", w.given)
	}
	w.receipt.Nodes = nil
	refused("nobody to ask", "no other node")
}

// TestGuestKey: a node whose unlock key is deposited again keeps its guest key, so
// that its old receipt stays valid until it is replaced.
func TestGuestKey(t *testing.T) {
	w, dir := newWorld(t), t.TempDir()
	if _, spki, err := GuestKey(dir); err != nil || bytes.Equal(spki, w.spki) {
		t.Fatalf("without a receipt: %v", err)
	}
	testkit.NoError(t, w.receipt.Write(dir))
	pkcs8, spki, err := GuestKey(dir)
	if err != nil || !bytes.Equal(spki, w.spki) || !bytes.Equal(pkcs8, w.receipt.Key) {
		t.Fatalf("another key than the receipt's: %v", err)
	}
}

func TestList(t *testing.T) {
	w := newWorld(t)
	list := w.list
	if h, ok := Of(list, cluster.NodeID{3}); !ok || !bytes.Equal(h.Unlock, w.key[:]) {
		t.Fatalf("%+v", list)
	}
	list = Put(list, Deposit{Node: cluster.NodeID{3}, Created: 2})
	if h, _ := Of(list, cluster.NodeID{3}); len(list) != 1 || h.Created != 2 {
		t.Fatalf("%+v", list)
	}
	if l := Remove(list, func(id cluster.NodeID) bool { return id == cluster.NodeID{3} }); len(l) != 0 || len(list) != 1 {
		t.Fatalf("%+v, %+v", l, list)
	}
}

// TestReceipt: the file holds nothing that opens the node by itself; an age
// identity of a recipient does.
func TestReceipt(t *testing.T) {
	w, dir := newWorld(t), t.TempDir()
	if _, err := ReadReceipt(dir); !errors.Is(err, ErrNoReceipt) {
		t.Fatal(err)
	}
	testkit.NoError(t, Refresh(dir, []string{"a:1"}))
	anna := testkit.Must(age.GenerateX25519Identity())
	bo := testkit.Must(age.GenerateX25519Identity())
	w.receipt.Sealed = testkit.Must(SealFor([]age.Recipient{anna.Recipient()}, w.key[:]))
	testkit.NoError(t, w.receipt.Write(dir))
	b := testkit.Must(os.ReadFile(filepath.Join(dir, ReceiptFile)))
	if bytes.Contains(b, w.key[:]) || bytes.Contains(b, []byte(hex.EncodeToString(w.key[:]))) {
		t.Fatal("the receipt has the key in clear")
	}
	testkit.NoError(t, Refresh(dir, []string{"b:1", "c:1"}))
	got := testkit.Must(ReadReceipt(dir))
	if len(got.Nodes) != 2 || got.Node != w.receipt.Node {
		t.Fatalf("%+v", got.Nodes)
	}
	if key := testkit.Must(got.OpenWith([]age.Identity{bo, anna})); key != w.key {
		t.Fatal("another key")
	}
	if _, err := got.OpenWith([]age.Identity{bo}); !errors.Is(err, ErrIdentity) {
		t.Fatalf("a stranger's identity: %v", err)
	}
	got.Sealed = got.Sealed[:len(got.Sealed)-1]
	if _, err := got.OpenWith([]age.Identity{anna}); !errors.Is(err, ErrReceipt) {
		t.Fatalf("cut short: %v", err)
	}
	for range 2 {
		testkit.NoError(t, RemoveReceipt(dir))
	}
}

// TestGoldenReceipt: a receipt that was written once is read forever.
func TestGoldenReceipt(t *testing.T) {
	b := testkit.Must(os.ReadFile("testdata/escrow.json"))
	g := testkit.Must(parseReceipt(b))
	if g.Node != (cluster.NodeID{3}) || g.Cluster != "test.1" || len(g.Nodes) != 2 {
		t.Fatalf("%+v", g)
	}
}

func FuzzParseReceipt(f *testing.F) {
	b, err := os.ReadFile("testdata/escrow.json")
	testkit.NoError(f, err)
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		g, err := parseReceipt(b)
		if err != nil {
			return
		}
		if _, err := g.OpenWith(nil); err == nil {
			t.Fatal("opened without an identity")
		}
	})
}
