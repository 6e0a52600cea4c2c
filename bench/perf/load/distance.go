package load

import (
	"errors"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/delay"
)

// AtDistance returns the target as seen by a client that is rtt away from all its
// addresses. The caller must call stop, which reports any failure of the relays.
func (t *Target) AtDistance(rtt time.Duration) (far *Target, stop func() error, err error) {
	var relays []*delay.Relay
	stop = func() (err error) {
		for _, r := range relays {
			err = errors.Join(err, r.Close())
		}
		return err
	}
	if rtt == 0 {
		return t, stop, nil
	}
	far = new(*t)
	for _, addrs := range []*[]string{&far.Delivery.Addrs, &far.IMAP.Addrs} {
		*addrs = slices.Clone(*addrs)
		for i, addr := range *addrs {
			if strings.HasPrefix(addr, "unix:") {
				return nil, nil, errors.Join(badTarget("%s: only TCP can be delayed", addr), stop())
			}
			r, err := delay.Listen("127.0.0.1:0", addr, delay.Fixed(rtt))
			if err != nil {
				return nil, nil, errors.Join(err, stop())
			}
			relays, (*addrs)[i] = append(relays, r), r.Addr
		}
	}
	return far, stop, nil
}
