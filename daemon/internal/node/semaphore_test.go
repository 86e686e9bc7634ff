package node

import (
	"context"
	"testing"
	"testing/synctest"
)

func TestTheNumberOfWaitingChangesIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newSemaphore()
		if err := g.acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for range maxWaiting {
			go g.acquire(ctx)
		}
		synctest.Wait()
		if err := g.acquire(ctx); err == nil {
			t.Errorf("more than %d changes may wait", maxWaiting)
		}
	})
}

func TestACancelledChangeDoesNotRun(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	g := newSemaphore()
	for range 20 { // repeated, because the semaphore is free as well, and a select could choose either
		if g.acquire(ctx) == nil {
			t.Fatal("a cancelled change started")
		}
	}
	if err := g.acquire(t.Context()); err != nil {
		t.Errorf("the next one: %v", err)
	}
}
