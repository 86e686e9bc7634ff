package server

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
)

func TestIdleConnectionsEndBeforeTheDrainOfAListenerIsOverdue(t *testing.T) {
	for timeout, most := range map[time.Duration]time.Duration{5 * time.Second: 2500 * time.Millisecond, time.Hour: idleGrace} {
		c := &config.Config{}
		c.Drain.Timeout = timeout
		thread := &Thread{Thread: &engine.Thread{Engine: &engine.Engine{}}}
		thread.Engine.View.Store(&engine.View{Snapshot: &engine.Snapshot{Config: c}})
		for range 100 {
			if grace := thread.randomIdleGrace(); grace < most/2 || grace > most {
				t.Fatalf("drain.timeout %s: an idle connection stays for %s, want %s to %s", timeout, grace, most/2, most)
			}
		}
	}
}
