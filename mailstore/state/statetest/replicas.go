package statetest

import (
	"bytes"
	"context"
	"math/rand/v2"
	"testing"

	"altmail.se/altmail/cluster"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// Replicas has two machines execute the same commands, one by one and in batches
// with restarts between them: results and digests are equal, and what they hold fits
// together after every command.
func Replicas[P any, M interface {
	cluster.Machine
	Check(context.Context) ([]P, error)
}](t *testing.T, seed uint64, open func(replica int) (M, error), next func(*rand.Rand) *pb.Command) {
	applyOK := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
	var ms [2]M
	for i := range ms {
		var err error
		ms[i], err = open(i)
		applyOK(err)
		defer func() { applyOK(ms[i].Close()) }()
	}
	rng := rand.New(rand.NewPCG(seed, 1))
	now := uint64(StartTime)
	var done, batch []cluster.Entry
	var answers []cluster.Result
	for i := range 200 {
		now += uint64(rng.IntN(2000))
		if rng.IntN(40) == 0 {
			now += 100 * 24 * 3600 * 1000 // 100 days
		}
		e := cluster.Entry{
			Term:    1,
			Kind:    cluster.KindCommand,
			Time:    now,
			First:   now,
			Op:      OpID(uint64(i)),
			Command: Encode(t, next(rng)),
		}
		if len(done) > 0 && rng.IntN(15) == 0 {
			e = done[rng.IntN(len(done))]
		}
		e.Index = uint64(i + 1)
		res, err := ms[0].Apply([]cluster.Entry{e})
		applyOK(err)
		done = append(done, e)
		batch = append(batch, e)
		answers = append(answers, res...)
		ps, err := ms[0].Check(context.Background())
		if err != nil || len(ps) > 0 {
			t.Fatalf("seed %d: after entry %d: %v, %v", seed, e.Index, ps, err)
		}
		if rng.IntN(20) > 0 && i < 199 {
			continue
		}
		res, err = ms[1].Apply(batch)
		applyOK(err)
		for k := range res {
			if !bytes.Equal(res[k].Value, answers[k].Value) {
				t.Fatalf("seed %d: entry %d has two results", seed, batch[k].Index)
			}
		}
		one, _ := ms[0].Digest()
		two, _ := ms[1].Digest()
		if one != two {
			t.Fatalf("seed %d: digests differ after entry %d", seed, e.Index)
		}
		batch = nil
		answers = nil
		applyOK(ms[1].Close())
		ms[1], err = open(1)
		applyOK(err)
	}
}
