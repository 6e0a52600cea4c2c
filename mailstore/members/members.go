package members

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/directory"
)

// Groups gives the directory's group.
type Groups interface {
	Group(id cluster.GroupID) (cluster.Group, bool)
}

// Store implements member.Store. It is safe for concurrent use.
type Store struct {
	groups Groups
	dir    *directory.Machine
}

var _ member.Store = (*Store)(nil)

// The names of the two values that are stored beside the cluster's records, but are none. Package
// member defines their formats.
const (
	// RecordCA holds the cluster's CA, sealed.
	RecordCA = "ca"
	// RecordSuccession holds the proofs that this incarnation of the cluster has
	// taken over from those before it (member.Refounded.Succeed).
	RecordSuccession = "succession"
)

// TokenID is the length of a join token's id; the directory's key has zeros
// after it.
const TokenID = 8

// timeout is how long a change or a read index may take at most: without a
// majority, waiting longer helps nobody.
const timeout = 5 * time.Second

// New returns a Store over this node's directory.
func New(g Groups, d *directory.Machine) *Store { return &Store{g, d} }

func timeoutContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, timeout)
}

// Sync waits until reads reflect every change acknowledged before the call.
func (r *Store) Sync(ctx context.Context) error {
	ctx, cancel := timeoutContext(ctx)
	defer cancel()
	g, ok := r.groups.Group(cluster.Directory)
	if !ok {
		return cluster.ErrStopped
	}
	return g.ReadIndex(ctx)
}

// Propose commits a command to the directory, with the record of the action that ctx belongs to.
// It returns cluster.ErrRefused if the command's condition did not hold.
func (r *Store) Propose(ctx context.Context, c *pb.Command) error {
	return r.propose(ctx, cluster.Directory, r.dir.Time(), c)
}

// propose commits a command to a group whose state has the time now.
func (r *Store) propose(ctx context.Context, id cluster.GroupID, now uint64, c *pb.Command) error {
	ctx, cancel := timeoutContext(ctx)
	defer cancel()
	g, ok := r.groups.Group(id)
	if !ok {
		return cluster.ErrStopped
	}
	c, recorded, err := audit.Carry(ctx, c)
	if err != nil {
		return err
	}
	b, err := command.Encode(c)
	if err != nil {
		return err
	}
	if c.Level > r.dir.Level() { // members that lack the level would stop at the command
		return fmt.Errorf("%w: not supported until every node is upgraded", cluster.ErrRefused)
	}
	var op cluster.OpID
	if _, err := rand.Read(op[:]); err != nil {
		return err
	}
	out, err := g.Propose(ctx, cluster.Proposal{Op: op, First: now, Command: b})
	if err != nil {
		return err
	}
	res, err := command.DecodeResult(out.Value)
	if err != nil {
		return err
	}
	switch res.Code {
	case pb.Code_OK:
		recorded()
		return nil
	case pb.Code_EXISTS:
		return member.ErrNameTaken
	case pb.Code_NO_SUCH:
		return errNoSuch
	}
	return fmt.Errorf("%w: %s", cluster.ErrRefused, res.Code)
}

var errNoSuch = errors.New("no such member record")

// Read runs f on one consistent view of the directory.
func (r *Store) Read(f func(*directory.Reader) error) error {
	rd := r.dir.Read()
	err := f(rd)
	closeErr := rd.Close()
	if err != nil {
		return err
	}
	return closeErr
}

// Nodes lists the members as this node knows them.
func (r *Store) Nodes() (out []member.Node, err error) {
	err = r.Read(func(rd *directory.Reader) error {
		rows, err := rd.Nodes()
		for _, n := range rows {
			out = append(out, member.Node{
				ID:        n.ID,
				Name:      n.Name,
				Address:   n.Address,
				PublicKey: n.PublicKey,
				Level:     n.Level,
				Leaving:   n.Leaving,
				Site:      n.Site,
			})
		}
		return err
	})
	return out, err
}

// PutNode adds a member if fresh is set, and otherwise changes one. It returns member.ErrNameTaken
// if the name or id exists, and cluster.ErrNotMember if the member was removed meanwhile.
func (r *Store) PutNode(ctx context.Context, n member.Node, fresh bool) error {
	err := r.Propose(ctx, &pb.Command{Op: &pb.Command_PutNode{PutNode: &pb.PutNode{
		Id:        n.ID[:],
		Name:      n.Name,
		Address:   n.Address,
		PublicKey: n.PublicKey,
		Level:     n.Level,
		Leaving:   n.Leaving,
		Site:      n.Site,
		ExpectNew: fresh,
	}}})
	if errors.Is(err, errNoSuch) {
		return cluster.ErrNotMember
	}
	return err
}

// RemoveNode takes a member off the list; one that is not on it is no error.
func (r *Store) RemoveNode(ctx context.Context, id cluster.NodeID, stolen bool) error {
	cmd := &pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{Id: id[:], Stolen: stolen}}}
	err := r.Propose(ctx, cmd)
	if errors.Is(err, errNoSuch) {
		return nil
	}
	return err
}

// Groups lists the mail groups that are ready.
func (r *Store) Groups() (out []cluster.GroupID, err error) {
	err = r.Read(func(rd *directory.Reader) error {
		out, err = rd.Groups()
		return err
	})
	return out, err
}

// FormingGroups returns the mail groups that are being added, with their first voters.
func (r *Store) FormingGroups() (out map[cluster.GroupID][]cluster.NodeID, err error) {
	err = r.Read(func(rd *directory.Reader) error {
		out, err = rd.FormingGroups()
		return err
	})
	return out, err
}

// BeginGroup lists a mail group as forming; one that is listed already stays as it is. It
// returns cluster.ErrRefused if a voter is no member or is leaving.
func (r *Store) BeginGroup(ctx context.Context, g cluster.GroupID, voters []cluster.NodeID) error {
	c := &pb.PutGroup{Group: uint32(g), ExpectNew: true}
	for _, id := range voters {
		c.Voters = append(c.Voters, id[:])
	}
	err := r.Propose(ctx, &pb.Command{Op: &pb.Command_PutGroup{PutGroup: c}})
	switch {
	case errors.Is(err, member.ErrNameTaken):
		return nil
	case errors.Is(err, cluster.ErrRefused):
		return fmt.Errorf("%w; a node is leaving: try again when it has left", err)
	}
	return err
}

// PutGroup lists a mail group as ready; one that is ready already is no error.
func (r *Store) PutGroup(ctx context.Context, g cluster.GroupID) error {
	err := r.Propose(ctx, &pb.Command{Op: &pb.Command_PutGroup{PutGroup: &pb.PutGroup{Group: uint32(g)}}})
	if errors.Is(err, member.ErrNameTaken) {
		return nil
	}
	return err
}

// Time returns the directory's time.
func (r *Store) Time() time.Time { return time.UnixMilli(int64(r.dir.Time())) }

// PutToken stores a join token's verifier.
func (r *Store) PutToken(ctx context.Context, id []byte, t member.Token) error {
	key, err := tokenKey(id)
	if err != nil {
		return err
	}
	return r.Propose(ctx, &pb.Command{Op: &pb.Command_PutToken{PutToken: &pb.PutToken{
		Id:       key[:],
		Verifier: t.Verifier,
		Expires:  uint64(t.Expires.UnixMilli()),
	}}})
}

// Token returns a join token.
func (r *Store) Token(id []byte) (t member.Token, ok bool, err error) {
	key, err := tokenKey(id)
	if err != nil {
		return t, false, nil // no token has such an id
	}
	err = r.Read(func(rd *directory.Reader) error {
		row, found, err := rd.Token(key)
		ok = found
		t = convertToken(row)
		return err
	})
	return t, ok, err
}

func convertToken(row directory.TokenRow) member.Token {
	return member.Token{
		ID:       row.ID[:TokenID],
		Verifier: row.Verifier,
		Expires:  time.UnixMilli(int64(row.Expires)),
		UsedBy:   row.PublicKey,
	}
}

// Tokens returns all join tokens. Some may have expired.
func (r *Store) Tokens() (tokens []member.Token, err error) {
	err = r.Read(func(rd *directory.Reader) error {
		rows, err := rd.Tokens()
		for _, row := range rows {
			tokens = append(tokens, convertToken(row))
		}
		return err
	})
	return tokens, err
}

// RemoveToken revokes a join token. It returns member.ErrNoToken if there is none.
func (r *Store) RemoveToken(ctx context.Context, id []byte) error {
	key, err := tokenKey(id)
	if err != nil {
		return err
	}
	err = r.Propose(ctx, &pb.Command{Op: &pb.Command_RemoveToken{RemoveToken: &pb.RemoveToken{Id: key[:]}}})
	if errors.Is(err, errNoSuch) {
		return member.ErrNoToken
	}
	return err
}

// UseToken binds a token to a key; the same key may repeat it.
func (r *Store) UseToken(ctx context.Context, id, publicKey []byte) error {
	key, err := tokenKey(id)
	if err != nil {
		return member.ErrNoToken
	}
	cmd := &pb.Command{Op: &pb.Command_UseToken{UseToken: &pb.UseToken{Id: key[:], PublicKey: publicKey}}}
	err = r.Propose(ctx, cmd)
	if err != nil && !errors.Is(err, cluster.ErrUnavailable) && !errors.Is(err, cluster.ErrStopped) {
		return fmt.Errorf("%w: %w", member.ErrNoToken, err)
	}
	return err
}

// tokenKey widens a token's id to the directory's.
func tokenKey(id []byte) (key [16]byte, err error) {
	if len(id) == 0 || len(id) > len(key) {
		return key, member.ErrNoToken
	}
	copy(key[:], id)
	return key, nil
}

// CA returns the cluster's sealed CA, or nil if there is none yet.
func (r *Store) CA() (sealed []byte, err error) {
	err = r.Read(func(rd *directory.Reader) error {
		row, ok, err := rd.ClusterRecord(RecordCA)
		if ok {
			sealed = row.Value
		}
		return err
	})
	return sealed, err
}

// PutCA stores the cluster's sealed CA.
func (r *Store) PutCA(ctx context.Context, sealed []byte) error {
	cmd := &pb.Command{Op: &pb.Command_PutClusterRecord{PutClusterRecord: &pb.PutClusterRecord{Name: RecordCA, Value: sealed}}}
	return r.Propose(ctx, cmd)
}

// FindStolenEpoch returns the epoch of the newest root key that a stolen node had, or 0.
func (s *Store) FindStolenEpoch() (epoch uint32, err error) {
	err = s.Read(func(r *directory.Reader) error {
		rows, err := r.Roots()
		if err != nil {
			return err
		}
		for _, row := range rows {
			if row.Stolen {
				epoch = max(epoch, row.Epoch)
			}
		}
		return nil
	})
	return epoch, err
}
