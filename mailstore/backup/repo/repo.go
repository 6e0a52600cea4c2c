package repo

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
)

// Repo is an open repository. Its methods may be called at any time, those of
// a Writer by one goroutine.
type Repo struct {
	st  Storage
	cfg config

	packs      []ID             // by number
	sizes      map[ID]int64     // of the packs that are there
	objects    map[object]loc   // where each is
	copies     map[object][]loc // where else, for those that several packs have
	selected   *selection       // with ByGroup, it has the bodies in place of objects
	indexes    []ID             // index files that were read
	loose      []packIndex      // packs that no index file names
	unreadable map[ID]error     // packs whose objects a pull treats as missing, and why
	// Bad are files that could not be read when it was opened, and why.
	Bad map[string]error

	mu    sync.Mutex
	newer *Repo       // the repository after a concurrent prune, or nil
	lost  map[ID]bool // packs that are missing but were not pruned
}

type object struct {
	kind Kind
	id   ID
}

type loc struct {
	pack      uint32
	off, size uint32
	sum       ID // of sealed objects; the others' is their id
}

// Lineage is the part of a cluster's id that stays when it is restored: a
// repository holds the backups of one.
func Lineage(cluster string) string {
	l, _, _ := strings.Cut(cluster, ".")
	return l
}

// Open opens the repository in st and reads its index. It returns ErrNoRepo if there is
// none.
func Open(ctx context.Context, st Storage, options ...Option) (*Repo, error) {
	r := &Repo{st: st}
	for _, apply := range options {
		apply(r)
	}
	var err error
	r.cfg, err = readConfig(ctx, st)
	if err != nil {
		return nil, err
	}
	return r, r.loadIndex(ctx)
}

// createRepo makes the repository of a cluster. The lock is held. It refuses a
// place that holds something else.
func createRepo(ctx context.Context, st Storage, cluster string) error {
	for _, f := range []string{"", packFolder, indexFolder, snapshotFolder} {
		files, err := st.List(ctx, f)
		if err != nil {
			return err
		}
		for _, file := range files {
			if file.Name != lockName {
				return fmt.Errorf("%w: %s contains %s and is not a repository; choose an empty directory",
					ErrExists, st, file.Name)
			}
		}
	}
	var id [16]byte
	rand.Read(id[:]) // never fails (crypto/rand)
	b, err := json.Marshal(config{Version: Version, ID: hex.EncodeToString(id[:]), Cluster: Lineage(cluster)})
	if err != nil {
		return err
	}
	return writeChecked(ctx, st, configName, false, append(b, '\n'))
}

// ID names the repository.
func (r *Repo) ID() string { return r.cfg.ID }

// Cluster is the lineage whose backups it holds.
func (r *Repo) Cluster() string { return r.cfg.Cluster }

func (r *Repo) String() string { return r.st.String() }

// loadIndex reads the repository's index. If a concurrent prune removes files, their
// replacements may not have been listed, so loadIndex starts over.
func (r *Repo) loadIndex(ctx context.Context) error {
	const maxTries = 5
	failed := map[string]error{}
	for tries := 1; ; tries++ {
		failedBefore := len(failed)
		whole, err := r.readIndexFiles(ctx, failed)
		if err != nil {
			return err
		}
		if len(failed) > failedBefore {
			continue // packs were added from a file that turned out to be bad
		}
		if whole || tries >= maxTries {
			return nil
		}
	}
}

// readIndexFiles reads the index files and the tails of unindexed packs, whose writer died or
// whose index file is lost. It reports whether all listed files still existed.
//
// The checksum of a large file is known only after its packs were added. If such a file fails, it
// is added to failed, and the caller must repeat the call, which then skips it.
func (r *Repo) readIndexFiles(ctx context.Context, failed map[string]error) (whole bool, err error) {
	r.clearIndex()
	// The index files first: a pack that an index names was there before it.
	indexes, err := r.st.List(ctx, indexFolder)
	if err != nil {
		return false, err
	}
	packs, err := r.st.List(ctx, packFolder)
	if err != nil {
		return false, err
	}
	for _, f := range packs {
		id, err := parseID(f.Name)
		if err != nil {
			r.Bad[packFolder+"/"+f.Name] = err
			continue
		}
		r.sizes[id] = f.Size
	}
	known := map[ID]bool{}
	for id, err := range r.unreadable {
		known[id] = true
		r.Bad[packName(id)] = err
	}

	allIndexes, err := r.addIndexFiles(ctx, indexes, known, failed)
	if err != nil {
		return false, err
	}
	allPacks, err := r.addLoosePacks(ctx, known)
	if err != nil {
		return false, err
	}
	return allIndexes && allPacks, nil
}

// clearIndex forgets all packs and where the objects are.
func (r *Repo) clearIndex() {
	r.packs = nil
	r.sizes = map[ID]int64{}
	r.objects = map[object]loc{}
	r.copies = map[object][]loc{}
	r.indexes = nil
	r.loose = nil
	r.Bad = map[string]error{}
	if r.selected != nil {
		for i := range r.selected.bodies {
			r.selected.bodies[i].off = 0
		}
	}
}

// addIndexFiles adds the packs that the index files name, and notes them in known. It reports
// whether all files still existed. For failed, see readIndexFiles.
func (r *Repo) addIndexFiles(
	ctx context.Context, files []File, known map[ID]bool, failed map[string]error,
) (whole bool, err error) {
	whole = true
	readSmall := func(f File) ([]byte, error) {
		if f.Size >= largeIndex {
			return nil, nil
		}
		return r.st.Read(ctx, indexFolder+"/"+f.Name, 0, -1)
	}
	err = readConcurrently(ctx, files, readSmall, func(f File, content []byte, readErr error) error {
		name := indexFolder + "/" + f.Name
		id, err := parseID(f.Name)
		if err != nil {
			r.Bad[name] = err
			return nil
		}
		used := false
		addPack := func(p packIndex) {
			used = true
			if !known[p.pack] {
				known[p.pack] = true
				r.addIndexedPack(p)
			}
		}
		switch {
		case failed[name] != nil:
			err = failed[name]
		case readErr != nil:
			err = readErr
		default:
			err = r.parseIndexFile(ctx, id, f.Size, content, addPack)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil && used {
			failed[name] = err
		}
		if errors.Is(err, ErrMissing) {
			whole = false // another has taken its place since
			return nil
		}
		if err != nil {
			r.Bad[name] = err // what it says is in the packs too
			return nil
		}
		r.indexes = append(r.indexes, id)
		return nil
	})
	return whole, err
}

func compareIDs(a, b ID) int { return bytes.Compare(a[:], b[:]) }

// addLoosePacks adds the packs that are not known, from their tails. It reports whether all of
// them still existed.
func (r *Repo) addLoosePacks(ctx context.Context, known map[ID]bool) (whole bool, err error) {
	whole = true
	unknown := slices.DeleteFunc(r.listPacks(), func(id ID) bool { return known[id] })
	readTail := func(id ID) ([]entry, error) { return r.readTail(ctx, id) }
	err = readConcurrently(ctx, unknown, readTail, func(id ID, es []entry, err error) error {
		if errors.Is(err, ErrMissing) {
			delete(r.sizes, id) // a prune has removed it since
			whole = false
			return nil
		}
		if errors.Is(err, ErrNoAnswer) {
			return err // its objects would count as lost
		}
		if err != nil {
			r.Bad[packName(id)] = err
			return nil
		}
		p := packIndex{id, es}
		r.loose = append(r.loose, p)
		r.addPack(p)
		return nil
	})
	return whole, err
}

// listPacks returns the packs that are there, ascending.
func (r *Repo) listPacks() []ID { return slices.SortedFunc(maps.Keys(r.sizes), compareIDs) }

// parseIndexFile calls fn for the packs of an index file. The caller has read the content of a small
// file. A large one is read in pieces, and the call may then fail after calling fn.
func (r *Repo) parseIndexFile(ctx context.Context, id ID, size int64, content []byte, fn func(packIndex)) error {
	name := indexName(id)
	if size < largeIndex {
		ps, err := decodeIndex(id, content)
		if err != nil {
			return err
		}
		for _, p := range ps {
			fn(p)
		}
		return nil
	}
	var off int64
	readPiece := func() ([]byte, error) {
		if off >= size {
			return nil, nil
		}
		b, err := r.st.Read(ctx, name, off, min(largeIndex, size-off))
		off += largeIndex
		return b, err
	}
	return scanIndex(id, readPiece, fn)
}

// addIndexedPack adds a pack if its file has the right size. Otherwise its objects count as
// missing and are fetched again.
func (r *Repo) addIndexedPack(p packIndex) {
	name := packName(p.pack)
	size, there := r.sizes[p.pack]
	want := objectsEnd(p.entries) + int64(len(packTail(p.entries)))
	switch {
	case !there:
		r.Bad[name] = ErrMissing
	case size != want:
		r.Bad[name] = fmt.Errorf("%w: it has %d bytes instead of %d", ErrDamaged, size, want)
	default:
		r.addPack(p)
	}
}

func (r *Repo) readTail(ctx context.Context, id ID) ([]entry, error) {
	name := packName(id)
	size := r.sizes[id]
	if size < int64(len(packMagic))+tailLen {
		return nil, fmt.Errorf("%w: too short", ErrDamaged)
	}
	// Most tails fit into one read.
	n := min(size, 64<<10)
	b, err := r.st.Read(ctx, name, size-n, n)
	if err != nil {
		return nil, err
	}
	l, err := tailSize(b[len(b)-tailLen:])
	if err != nil {
		return nil, err
	}
	if l > size-int64(len(packMagic)) {
		return nil, fmt.Errorf("%w: invalid pack trailer", ErrDamaged)
	}
	if l > n {
		b, err = r.st.Read(ctx, name, size-l, l)
		if err != nil {
			return nil, err
		}
	} else {
		b = b[n-l:]
	}
	return parseTail(b, size)
}

func (r *Repo) addPack(p packIndex) {
	n := uint32(len(r.packs))
	r.packs = append(r.packs, p.pack)
	for i := range p.entries {
		e := &p.entries[i]
		k, at := e.identifyObject(), loc{n, e.off, e.size, e.sum}
		if _, have := r.locateObject(k); have {
			r.copies[k] = append(r.copies[k], at)
		} else {
			r.setLocation(k, at)
		}
	}
}

// Has reports whether an object is here, as far as the index knows.
func (r *Repo) Has(k Kind, id ID) bool {
	_, ok := r.locateObject(object{k, id})
	return ok
}

// Size returns the size of an object, and whether it is here.
func (r *Repo) Size(k Kind, id ID) (int64, bool) {
	l, ok := r.locateObject(object{k, id})
	return int64(l.size), ok
}

// reopenIfPruned returns the current repository if a prune has removed the pack since Open, or
// nil if the pack is lost.
func (r *Repo) reopenIfPruned(ctx context.Context, pack ID) (*Repo, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.lost[pack] {
		return nil, nil
	}
	if r.newer == nil || r.newer.knowsPack(pack) {
		n, err := Open(ctx, r.st, r.selectSame)
		if err != nil {
			return nil, err
		}
		r.newer = n
	}
	if r.newer.knowsPack(pack) {
		if r.lost == nil {
			r.lost = map[ID]bool{}
		}
		r.lost[pack] = true
		return nil, nil
	}
	return r.newer, nil
}

// knowsPack reports whether a pack is here or should be.
func (r *Repo) knowsPack(pack ID) bool {
	_, there := r.sizes[pack]
	_, bad := r.Bad[packName(pack)]
	return there || bad
}

// Bodies reads the list of bodies of a group of a snapshot.
func (r *Repo) Bodies(ctx context.Context, s *Snapshot, group int) ([]Body, error) {
	list, sum, err := r.ReadLists(ctx, s.Parts[group].Lists)
	if err != nil {
		return nil, err
	}
	if sum != s.Core.Groups[group].BodiesSum {
		return nil, fmt.Errorf("%w: the list of bodies is not the one that was signed", ErrDamaged)
	}
	return list, nil
}

// ReadLists reads the pieces that Parts.Lists names. It returns the bodies, ascending, and the
// SHA-256 of their list.
func (r *Repo) ReadLists(ctx context.Context, lists []byte) ([]Body, ID, error) {
	var size int64
	for _, id := range IDs(lists) {
		n, _ := r.Size(KindList, id)
		size += n
	}
	all := make([]Body, 0, size/bodyLen)
	sum := sha256.New()
	err := r.GetEach(ctx, KindList, IDs(lists), func(f Fetched) error {
		if f.Lost != nil {
			return f.Lost
		}
		piece, err := DecodeBodies(f.Data)
		if err != nil {
			return err
		}
		if len(all) > 0 && len(piece) > 0 && bytes.Compare(all[len(all)-1].ID[:], piece[0].ID[:]) >= 0 {
			return fmt.Errorf("%w: invalid list of bodies", ErrDamaged)
		}
		sum.Write(f.Data)
		all = append(all, piece...)
		return nil
	})
	if err != nil {
		return nil, ID{}, err
	}
	return all, ID(sum.Sum(nil)), nil
}
