package cluster

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestStallTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		outer, cancel := WithStallTimeout(t.Context(), 2*time.Second)
		defer cancel()
		inner, cancel := WithStallTimeout(outer, time.Minute)
		defer cancel()
		child, cancel := context.WithTimeout(inner, time.Hour)
		defer cancel()
		for range 100 {
			if !Sleep(child, time.Second) {
				t.Fatal("it ended despite progress")
			}
			ReportProgress(child)
		}
		due, _ := FindDeadline(outer)
		time.AfterFunc(time.Second, func() { ReportProgress(WithProgressTo(child, t.Context())) })
		<-child.Done()
		if !errors.Is(child.Err(), context.DeadlineExceeded) || !time.Now().Equal(due) {
			t.Errorf("%v, %v after its deadline", child.Err(), time.Since(due))
		}
	})
}
