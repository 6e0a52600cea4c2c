package junk

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
)

const (
	// A sender is remembered for one to two generations after its last message.
	generationLength = 72 * time.Hour
	// maxSeen bounds a generation. When it is full, new senders are not greylisted.
	maxSeen = 1 << 18
	// peerWait is how long a message waits for the other nodes' answers.
	peerWait = 500 * time.Millisecond

	greyVersion = 1
)

var errGreyMessage = errors.New("malformed greylist message")

// greylist remembers when each combination of network, sender and recipient was first
// seen (RFC 6647 section 2.1).
type greylist struct {
	cfg   Config
	start time.Time // times are durations since start, so they follow the monotonic clock

	mu         sync.Mutex
	young, old map[uint64]time.Duration
	turned     time.Duration // when young was begun
}

func newGreylist(cfg Config) *greylist {
	g := &greylist{cfg: cfg, start: time.Now(), young: map[uint64]time.Duration{}}
	cfg.Peers.Handle(cluster.MethodGreylist, g.serveCall)
	return g
}

// keyedHash returns a keyed hash. It covers the client's /24 or /64, because large senders
// retry from another host.
func (g *greylist) keyedHash(client netip.Addr, from, to string) uint64 {
	bits := 64
	if client.Is4() {
		bits = 24
	}
	h := hmac.New(sha256.New, g.cfg.Secret)
	network := netip.PrefixFrom(client, bits).Masked()
	fmt.Fprintf(h, "altmail greylist %s %q %q", network, strings.ToLower(from), strings.ToLower(to))
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// sighting is a key and the time since it was first seen.
type sighting struct {
	key uint64
	age time.Duration
}

// mergeSightings records sightings and raises each age to the one known here. It reports whether
// all have waited long enough.
func (g *greylist) mergeSightings(seen []sighting) (ripe bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Since(g.start)
	if age := now - g.turned; age >= generationLength {
		g.old = g.young
		g.young = map[uint64]time.Duration{}
		g.turned = now
		if age >= 2*generationLength {
			g.old = nil
		}
	}
	ripe = true
	for i := range seen {
		s := &seen[i]
		first, kept := g.young[s.key]
		if kept {
			s.age = max(s.age, now-first)
		} else if first, ok := g.old[s.key]; ok {
			s.age = max(s.age, now-first)
		}
		// A sender that cannot be remembered would be deferred forever, so it passes.
		if kept || len(g.young) < maxSeen {
			g.young[s.key] = now - s.age
			ripe = ripe && s.age >= g.cfg.Greylist
		}
	}
	return ripe
}

// hasWaited reports whether a sender has waited long enough for all recipients. If this
// node would defer the message, it first exchanges the sightings with the other nodes.
func (g *greylist) hasWaited(ctx context.Context, client netip.Addr, from string, to []string) bool {
	seen := make([]sighting, len(to))
	for i := range to {
		seen[i].key = g.keyedHash(client, from, to[i])
	}
	if g.mergeSightings(seen) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, peerWait)
	defer cancel()
	request := encodeSightings(seen)
	var wg boundary.Group
	for _, id := range g.cfg.Groups.Others(cluster.Directory) {
		wg.Go(func() {
			// A missing answer costs the sender at most one more delay.
			reply, err := g.cfg.Peers.Call(ctx, id, cluster.MethodGreylist, request)
			if err != nil {
				return
			}
			theirs, err := parseSightings(reply)
			if err != nil {
				return
			}
			g.mergeSightings(theirs)
		})
	}
	wg.Wait()
	return g.mergeSightings(seen)
}

func (g *greylist) serveCall(_ context.Context, _ cluster.NodeID, request []byte) ([]byte, error) {
	seen, err := parseSightings(request)
	if err != nil {
		return nil, err
	}
	g.mergeSightings(seen)
	return encodeSightings(seen), nil
}

// encodeSightings returns a version byte, then for each sighting its key (u64) and its
// age in milliseconds (u32, saturated), big-endian.
func encodeSightings(seen []sighting) []byte {
	b := []byte{greyVersion}
	for _, s := range seen {
		b = binary.BigEndian.AppendUint64(b, s.key)
		b = binary.BigEndian.AppendUint32(b, uint32(min(s.age.Milliseconds(), math.MaxUint32)))
	}
	return b
}

func parseSightings(b []byte) (seen []sighting, err error) {
	const sightingSize = 8 + 4
	if len(b)%sightingSize != 1 || b[0] != greyVersion {
		return nil, errGreyMessage
	}
	for one := range slices.Chunk(b[1:], sightingSize) {
		age := time.Duration(binary.BigEndian.Uint32(one[8:])) * time.Millisecond
		seen = append(seen, sighting{key: binary.BigEndian.Uint64(one), age: age})
	}
	return seen, nil
}
