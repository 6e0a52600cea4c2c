package fairshare

import (
	"testing"
	"testing/synctest"
	"time"
)

const perSecond = int(time.Second / messageCost) // changes that one second pays for

func TestDeliveriesGetTheirShare(t *testing.T) {
	for others, want := range map[bool]struct{ least, most int }{true: {55, 70}, false: {600, 600}} {
		synctest.Test(t, func(t *testing.T) {
			s, delivered := newScheduler(), 0
			for end := time.Now().Add(time.Minute); time.Now().Before(end); <-time.After(100 * time.Millisecond) {
				if others {
					s.Active(2)
				}
				if prepaid, ok := s.AdmitDelivery(t.Context(), 1, 0); ok {
					s.ChargeDelivery(1, prepaid, 0, perSecond)
					delivered++
				}
			}
			if delivered < want.least || delivered > want.most {
				t.Errorf("others active: %v; %d deliveries, want %v", others, delivered, want)
			}
		})
	}
}

func TestOnlyExpensiveDeliveriesAreDeferred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScheduler()
		for range 50 {
			s.ChargeDelivery(1, 0, 0, perSecond)
			<-time.After(time.Millisecond)
			s.Active(2)
		}
		if _, ok := s.AdmitDelivery(t.Context(), 1, time.Second); ok || !s.Overdrawn(1) {
			t.Error("a flood is admitted")
		}
		for range 30 { // the script is now cheap
			s.ChargeDelivery(1, time.Second, 0, 0)
		}
		if _, ok := s.AdmitDelivery(t.Context(), 1, 0); !ok || s.Overdrawn(1) {
			t.Error("a cheap delivery is deferred for the account's debt")
		}
	})
}

// A stranger sends one expensive message, and then names the recipient without sending any.
func TestAbandonedDeliveriesDoNotBlockAnAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, deferred := newScheduler(), 0
		s.ChargeDelivery(1, 0, 0, 2*perSecond)
		for range 600 {
			<-time.After(100 * time.Millisecond)
			s.Active(2)
			if _, ok := s.AdmitDelivery(t.Context(), 1, 0); !ok {
				deferred++
			}
		}
		if deferred > 80 {
			t.Errorf("deferred %d times in 600", deferred)
		}
	})
}
