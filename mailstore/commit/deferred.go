package commit

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
)

// ErrDeferred means that a command was not proposed, because one of its kind has stopped the
// cluster (R26). It matches cluster.ErrUnavailable, so clients get a temporary error.
var ErrDeferred error = deferredError{}

type deferredError struct{}

func (deferredError) Error() string {
	return "this kind of change is deferred since it stopped the cluster (see altmail cluster status)"
}

func (deferredError) Unwrap() error { return cluster.ErrUnavailable }

// isDeferred reports whether the groups would refuse an encoded command with ErrDeferred.
func (w *Writer) isDeferred(encoded []byte) bool {
	return w.cfg.Admit != nil && errors.Is(w.cfg.Admit(encoded), ErrDeferred)
}

// ListKinds describes an encoded command by what a retry has in common with it: the operation
// and each account that it names, as in "deliver:a3828f7242c3e71d", or the record that it changes,
// or the operation alone, as in "purge". Batches and audit records count as the commands in them.
func ListKinds(encoded []byte) ([]string, error) {
	c, err := command.Decode(encoded)
	if err != nil {
		return nil, err
	}
	kinds := appendKinds(nil, c)
	slices.Sort(kinds)
	return slices.Compact(kinds), nil
}

func appendKinds(kinds []string, c *commandpb.Command) []string {
	if c.GetBatch() != nil {
		for _, inner := range c.GetBatch().Commands {
			kinds = appendKinds(kinds, inner)
		}
		return kinds
	}
	audited := c.GetAudit().GetCommand()
	if audited != nil {
		return appendKinds(kinds, audited)
	}
	if c.GetPutClusterRecord() != nil {
		return append(kinds, "put_cluster_record:"+c.GetPutClusterRecord().Name)
	}
	message := c.ProtoReflect()
	op := message.WhichOneof(message.Descriptor().Oneofs().ByName("op"))
	if op == nil {
		return kinds
	}
	accounts := appendAccounts(nil, message.Get(op).Message())
	if len(accounts) == 0 {
		return append(kinds, string(op.Name()))
	}
	for _, account := range accounts {
		kinds = append(kinds, fmt.Sprintf("%s:%s", op.Name(), mailstore.AccountID(account)))
	}
	return kinds
}

// appendAccounts appends the values of all numeric fields that name an account, at any depth. Some
// commands of the directory call that field "id".
func appendAccounts(accounts []uint64, m protoreflect.Message) []uint64 {
	for field, value := range m.Range {
		switch {
		case field.Message() == nil:
			account, isNumber := value.Interface().(uint64)
			if isNumber && (field.Name() == "account" || field.Name() == "id") {
				accounts = append(accounts, account)
			}
		case field.IsList():
			for i := range value.List().Len() {
				accounts = appendAccounts(accounts, value.List().Get(i).Message())
			}
		case !field.IsMap():
			accounts = appendAccounts(accounts, value.Message())
		}
	}
	return accounts
}
