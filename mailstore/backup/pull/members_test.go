package pull_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/mailstore/backup/pull"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
)

// The credential names only the first host, and the pulls go on while all hosts are replaced.
func TestPullFollowsMembers(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	st := repo.NewDir(vfs.NewMem(), "r")
	for _, step := range []struct {
		name                     string
		members, reachable, from []string
		want                     error
	}{
		{"a host is added", []string{k.addr, "b"}, []string{k.addr, "b"}, nil, nil},
		{"only the credential's address is reachable", []string{"b"}, []string{k.addr}, nil, nil},
		{"the first host is gone", []string{"b", "c"}, []string{"b", "c"}, nil, nil},
		{"the second host is gone", []string{"c"}, []string{"c"}, nil, nil},
		{"all are replaced between two pulls", []string{"d"}, []string{"mail", "d"}, nil, nil},
		{"a chosen node has no substitute", []string{"d"}, []string{"d"}, []string{"c"}, pull.ErrUnreachable},
		{"the mail host leads to no node", []string{"e"}, []string{"e"}, nil, pull.ErrUnreachable},
		{"the operator names a node once", []string{"e"}, []string{"e"}, []string{"e"}, nil},
		{"that node is remembered", []string{"e"}, []string{"e"}, nil, nil},
	} {
		k.deliver(100, anna)
		k.members = wire.Members{Nodes: step.members, MailHost: []string{"mail"}}
		_, err := k.pullWith(st, func(o *pull.Options) {
			if step.from != nil {
				o.Nodes, o.Chosen = step.from, true
			}
			o.Dial = func(ctx context.Context, addr string) (pull.Conn, error) {
				if !slices.Contains(step.reachable, addr) {
					return nil, net.ErrClosed
				}
				return k.dial(ctx, addr)
			}
		})
		if !errors.Is(err, step.want) {
			t.Fatalf("%s: the error is %v, want %v", step.name, err, step.want)
		}
	}
}
