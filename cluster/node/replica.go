package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/diskfull"
	"altmail.se/altmail/cluster/member"
)

// replica is a group as membership needs it.
type replica struct {
	*group.Group
	inc     uint32
	self    cluster.NodeID
	machine cluster.Machine
	local   *member.Local
	space   *diskfull.Waiter
	admit   func(command []byte) error
}

var _ member.Replica = (*replica)(nil)

func (r *replica) Propose(ctx context.Context, p cluster.Proposal) (cluster.Outcome, error) {
	if r.admit != nil {
		err := r.admit(p.Command)
		if err != nil {
			return cluster.Outcome{}, err
		}
	}
	out, err := r.Group.Propose(ctx, p)
	return out, r.explainError(err)
}

func (r *replica) ReadIndex(ctx context.Context) error { return r.explainError(r.Group.ReadIndex(ctx)) }

// explainError names a full disk as the cause of a timeout.
func (r *replica) explainError(err error) error {
	if errors.Is(err, cluster.ErrUnavailable) && r.space.Waited() > 0 {
		return fmt.Errorf("%w: %w", cluster.ErrDiskFull, err)
	}
	return err
}

func (r *replica) ServerID() string { return group.ServerName(r.self, r.inc) }

func (r *replica) Servers() ([]member.Server, error) {
	var out []member.Server
	for _, m := range r.Configuration() {
		out = append(out, member.Server{ID: group.ServerName(m.Node, m.Incarnation), Node: m.Node, Voter: m.Voter})
	}
	return out, nil
}

func (r *replica) AddNonvoter(ctx context.Context, serverID string) error {
	node, inc, err := group.ParseServer(serverID)
	if err != nil {
		return err
	}
	return r.Group.AddNonvoter(ctx, node, inc)
}

func (r *replica) Promote(ctx context.Context, serverID string) error {
	node, _, err := group.ParseServer(serverID)
	if err != nil {
		return err
	}
	return r.Group.Promote(ctx, node, false)
}

func (r *replica) Demote(ctx context.Context, serverID string) error {
	node, _, err := group.ParseServer(serverID)
	if err != nil {
		return err
	}
	return r.Group.Demote(ctx, node)
}

// Remove takes a replica out. The risk was judged, or accepted, when the node
// was removed from the member store.
func (r *replica) Remove(ctx context.Context, serverID string) error {
	node, _, err := group.ParseServer(serverID)
	if err != nil {
		return err
	}
	return r.Group.Remove(ctx, node, true)
}

func (r *replica) Transfer(ctx context.Context, to cluster.NodeID) error {
	return r.TransferLeadership(ctx, to)
}

const pastAdvice = `Start all other nodes; if one is lost, follow "A data directory from the past" in docs/failures.md (systemctl start altmail)`

func (r *replica) Report() member.GroupReport {
	s := r.Status()
	rep := member.GroupReport{
		Group:    s.Group,
		ServerID: r.ServerID(),
		Leads:    s.Serving,
		Term:     s.Term,
		Commit:   s.Commit,
		Applied:  s.Applied,
		Complete: s.Complete,
		First:    s.First,
		Last:     s.Last,
		Fetched:  s.Fetching,
	}
	if s.Serving {
		rep.ClockLag = s.ClockLag.Truncate(time.Minute)
	}
	if !s.Leader.IsZero() {
		rep.Leader = s.Leader.String()
	}
	alarm := r.findAlarm(s)
	rep.Alarm = alarm.Text
	rep.AlarmCode = alarm.Code
	return rep
}

// findAlarm returns the worst problem of the replica, or zero.
func (r *replica) findAlarm(s group.Status) condition.Condition {
	switch {
	case s.Failed != nil:
		return replicaStopped.New("", "the group has stopped on this node: %v; read journalctl -u altmail, then run systemctl restart altmail", s.Failed)
	case len(s.Past.Forked) > 0 && s.Leader.IsZero(): // the side with a majority keeps serving
		return condition.HistoryForked.New("", "holds a different history than %s"+
			` and may have the only copy of some mail. Do not wipe or evict it: follow "Two histories" in docs/failures.md (altmail cluster status on each node)`,
			strings.Join(r.local.Names(s.Past.Forked), ", "))
	case s.Past.RolledBack:
		return dataRolledBack.New("", "its data directory is older than what it had acknowledged; it does not vote or lead until it has caught up. "+pastAdvice)
	case s.Past.Copied:
		return dataCopied.New("", "its data directory is a copy and may be out of date; it does not vote or lead until it has caught up. "+pastAdvice)
	case s.ReadOnly:
		return statesDisagree.New("", "no state has a majority: read-only; see altmail cluster compare")
	case s.Repairing:
		return stateRepairing.New("", "the state differs from the majority's and is being replaced; afterwards run altmail check")
	}
	return condition.Condition{}
}

func (r *replica) CheckDigests(ctx context.Context) (member.DigestReport, error) {
	if err := r.Check(ctx); err != nil {
		return member.DigestReport{}, err
	}
	c := r.Status().Check
	return member.DigestReport{Group: r.ID(), Index: c.Index, Agree: c.Agree, Differ: c.Differ, Unknown: c.Unknown}, nil
}
