package porttest

import (
	"context"
	"os/exec"
	"sync"
	"testing"
)

func TestAPortIsFreeWhileOtherTestsStartPrograms(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	var starters sync.WaitGroup
	defer starters.Wait()
	defer stop()
	for range 4 {
		starters.Go(func() {
			for ctx.Err() == nil {
				_ = exec.Command("true").Run()
			}
		})
	}
	port := Free(t)
	for i := range 300 {
		if !isFree(port) {
			t.Fatalf("a child has kept the socket of probe %d", i)
		}
	}
}
