package machine

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
)

// String returns the rule and the description.
func (p Problem) String() string { return fmt.Sprintf("rule %d: %s", p.Rule, p.What) }

// Add records a violation of a rule.
func (c *Checker) Add(rule int, format string, args ...any) {
	if len(c.problems) < MaxProblems {
		c.problems = append(c.problems, Problem{rule, fmt.Sprintf(format, args...)})
	}
}

// Want records a violation unless ok.
func (c *Checker) Want(rule int, ok bool, format string, args ...any) {
	if !ok {
		c.Add(rule, format, args...)
	}
}

// Run checks rules 1, 2 and 14, which hold in every group, and then the given rules. It
// closes the snapshot.
func (c *Checker) Run(rules ...func() error) ([]Problem, error) {
	for _, rule := range append([]func() error{c.checkRows, c.checkOperations}, rules...) {
		if err := rule(); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c.problems, c.Close()
}

// checkRows checks rules 1 and 2.
func (c *Checker) checkRows() error {
	at, err := c.readApplied()
	if err != nil {
		return err
	}
	s, err := c.checkTotalHash()
	if err != nil {
		return err
	}
	c.Want(2, s == at.sum, "the rows give digest %s, the running one is %s", s.digest(), at.sum.digest())
	return nil
}

// checkTotalHash adds up the hashes of all rows and checks that their tables are known.
func (c *Checker) checkTotalHash() (s Sum, err error) {
	var h hasher
	n := 0
	key := append([]byte{}, c.prefix[:]...)
	err = c.Scan(c.prefix[:], func(k, v []byte) error {
		n++
		if n%1024 == 0 {
			if err := c.Context.Err(); err != nil {
				return err
			}
			if c.rest != nil {
				c.rest()
			}
		}
		c.Want(1, len(k) > 0 && c.tables[k[0]], "a row in no known table")
		if len(k) > 0 && k[0] == tabApplied {
			c.Want(1, len(k) == 1, "a row beside the applied index")
			return nil
		}
		key = append(key[:PrefixLen], k...)
		s.add(h.Hash(key, v))
		return nil
	})
	return s, err
}

// checkOperations checks rule 14.
func (c *Checker) checkOperations() error {
	ops := 0
	err := c.Scan(c.TableKey(nil, tabOp), func(_, v []byte) error {
		ops++
		var o opRow
		return o.decode(v)
	})
	if err != nil {
		return err
	}
	ages := 0
	err = c.Scan(c.TableKey(nil, tabOpAge), func(_, v []byte) error {
		ages++
		var o opAgeRow
		if err := o.decode(v); err != nil {
			return err
		}
		found, err := c.Get(c.IDKey(nil, tabOp, o.op[:]), nil)
		if err != nil {
			return err
		}
		c.Want(14, found, "the age of an operation that is not remembered")
		return nil
	})
	if err != nil {
		return err
	}
	c.Want(14, ops == ages, "%d operations remembered, %d ages", ops, ages)
	return nil
}

// Problem is one thing Check found. It names ids and counts, never content.
type Problem struct {
	Rule int // the number in the list at Check
	What string
}

// MaxProblems bounds what one Check reports.
const MaxProblems = 1000

// Checker walks one snapshot.
type Checker struct {
	*Snapshot
	Context  context.Context
	tables   *[256]bool
	rest     func() // may be nil
	problems []Problem
}

// Checker returns a checker of s, which must be a snapshot of this machine.
func (m *Machine) Checker(ctx context.Context, s *Snapshot) *Checker {
	return &Checker{Snapshot: s, Context: ctx, tables: &m.tables}
}

// Recompute hashes every row in a snapshot of the group. It returns that digest and the snapshot's
// running digest and index. Only the recomputed digest detects damage on disk (R6). The digests
// differ only if rows changed on disk. rest, if not nil, is called periodically so that the caller
// can throttle the scan.
func (m *Machine) Recompute(ctx context.Context, rest func()) (got, running cluster.Digest, index uint64, err error) {
	c := m.Checker(ctx, new(m.Snapshot()))
	c.rest = rest
	at, err := c.readApplied()
	if err != nil {
		return cluster.Digest{}, cluster.Digest{}, 0, errors.Join(err, c.Close())
	}
	sum, err := c.checkTotalHash()
	if err != nil {
		return cluster.Digest{}, cluster.Digest{}, 0, errors.Join(err, c.Close())
	}
	return sum.digest(), at.sum.digest(), at.index, c.Close()
}
