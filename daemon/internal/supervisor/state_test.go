package supervisor

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/testing/porttest"
)

func TestAStoppedWorkerIsNamedUntilItHasTheState(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv, _ := started(t)
	set := func(limit time.Duration) []string {
		sv.SetState(state.State{Draining: true})
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		return sv.AwaitState(ctx)
	}
	if lacking := set(20 * time.Second); lacking != nil {
		t.Fatalf("%v lack the state", lacking)
	}
	stopped := sv.Workers()[1].PID
	stop(t, stopped)
	if lacking, want := set(200*time.Millisecond), []string{fmt.Sprintf("worker 1.1 (pid %d)", stopped)}; !slices.Equal(lacking, want) {
		t.Errorf("%v lack the state, want %v", lacking, want)
	}
	if err := unix.Kill(stopped, unix.SIGCONT); err != nil {
		t.Fatal(err)
	}
	if lacking := set(20 * time.Second); lacking != nil {
		t.Errorf("%v lack the state after the worker continued", lacking)
	}
}

// A worker without the operator overrides would send requests to drained backends.
func TestAReplacementHasTheStateBeforeItAccepts(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	sv.SetState(state.State{Draining: true})
	if lacking := sv.AwaitState(t.Context()); lacking != nil {
		t.Fatalf("%v lack the state", lacking)
	}
	before := pids(sv.Workers())
	if err := unix.Kill(before[0], unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	until(t, "the replacement serves", func() bool {
		c := dial(t, addr)
		defer c.conn.Close()
		c.send("hello")
		line, err := c.in.ReadBytes('\n')
		if err != nil {
			return false // the connection went to the worker that was killed
		}
		a := parseAnswer(t, line)
		if !a.Drains {
			t.Fatalf("worker %s (pid %d) accepted without the state", a.Worker, a.PID)
		}
		return !slices.Contains(before, a.PID)
	})
}

func TestAnUpgradedWorkerHasTheStateBeforeItAccepts(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	sv.SetState(state.State{Draining: true})
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for range 16 {
		if a := request(t, addr); !a.Drains || a.Worker[0] != '2' {
			t.Errorf("worker %s: drains %t, want a worker of set 2 that has the state", a.Worker, a.Drains)
		}
	}
}

func TestTheFirstWorkersHaveTheStateBeforeTheyAccept(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	port := porttest.Free(t)
	sv := openSupervisor(t, shortDir(t))
	u := update(1, documentOn(port))
	u.State = state.State{Draining: true}
	apply(t, sv, u)
	for range 16 {
		if a := request(t, fmt.Sprintf("127.0.0.1:%d", port)); !a.Drains {
			t.Errorf("worker %s accepted without the state", a.Worker)
		}
	}
}
