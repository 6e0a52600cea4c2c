package delivery_test

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
)

func TestDeliveriesShareCompiledScripts(t *testing.T) {
	w := newWorld(t, `include "0"; include "1"; include "2";`)
	for i := range 3 { // together they exceed the memory of one run
		w.put(fmt.Sprint(i), fmt.Sprintf("# %d\nif false {%s}", i, strings.Repeat("stop;", 90_000)))
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	var wg sync.WaitGroup
	for i := range 6 {
		f := w.filter(mail(fmt.Sprint(i)))
		wg.Go(func() {
			if err := w.try(f); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	runtime.ReadMemStats(&after)
	// Compiling the three scripts once allocates about 70 MiB.
	if mib := (after.TotalAlloc - before.TotalAlloc) >> 20; mib > 200 {
		t.Errorf("allocated %d MiB", mib)
	}
}
