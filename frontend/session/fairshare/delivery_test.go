package fairshare

import (
	"testing"
	"testing/synctest"
	"time"
)

const perSecond = int(time.Second / costPerAction) // changes that cost a second

func TestDeliveriesGetTheirShare(t *testing.T) {
	for name, x := range map[string]struct {
		lightInterval time.Duration
		least, most   int // deliveries in a minute
	}{
		"alone":              {0, 600, 600},
		"beside a calm user": {time.Second, 130, 160},
		"beside a busy user": {10 * time.Millisecond, 35, 45},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, delivered := newTestNode(t, 2), 0
				if x.lightInterval > 0 {
					n.startLightUser(x.lightInterval)
				}
				for range 600 {
					<-time.After(100 * time.Millisecond)
					if prepaid, ok := n.AdmitDelivery(t.Context(), 1, 0); ok {
						n.ChargeDelivery(1, prepaid, 200*time.Millisecond, 0)
						delivered++
					}
				}
				if delivered < x.least || delivered > x.most {
					t.Errorf("%d deliveries, want %d to %d", delivered, x.least, x.most)
				}
			})
		})
	}
}

func TestOnlyExpensiveDeliveriesAreDeferred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 2)
		n.startLightUser(10 * time.Millisecond)
		for range 50 {
			n.ChargeDelivery(1, 0, 0, perSecond)
			<-time.After(time.Millisecond)
		}
		if _, ok := n.AdmitDelivery(t.Context(), 1, time.Millisecond); ok || !n.Overdrawn(1) {
			t.Error("a flood is admitted")
		}
		for range 30 { // the script is now cheap
			n.ChargeDelivery(1, time.Second, 0, 0)
		}
		if _, ok := n.AdmitDelivery(t.Context(), 1, 0); !ok || n.Overdrawn(1) {
			t.Error("a cheap delivery is deferred for the account's debt")
		}
	})
}

// A stranger sends one expensive message, and then names the recipient without sending any.
func TestAbandonedDeliveriesDoNotBlockAnAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, deferred := newTestNode(t, 2), 0
		n.startLightUser(10 * time.Millisecond)
		<-time.After(time.Second)
		n.ChargeDelivery(1, 0, 200*time.Millisecond, 0)
		for range 600 {
			<-time.After(100 * time.Millisecond)
			if _, ok := n.AdmitDelivery(t.Context(), 1, 0); !ok {
				deferred++
			}
		}
		if deferred == 0 || deferred > 80 {
			t.Errorf("deferred %d times in 600", deferred)
		}
	})
}
