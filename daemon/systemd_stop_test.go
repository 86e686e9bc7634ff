package daemon

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestANodeThatLeavesExitsWithACodeThatTheUnitDoesNotRestart(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	sd := newSystemd(t, s.dir)
	c := sd.run(s)
	sd.hear("READY=1")
	if err := admin.Dial(s.socket()).Leave(t.Context(), admin.LeaveRequest{}, api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	exit, _ := c.Process.Wait()
	unit, err := os.ReadFile("../packaging/lbd.service")
	if line := fmt.Sprintf("\nRestartPreventExitStatus=%d\n", exit.ExitCode()); !strings.Contains(string(unit), line) {
		t.Errorf("the unit lacks %q (%v)", line, err)
	}
}

func TestASupervisorThatCannotStartTellsLbctlWhyAndKeepsTheWorkers(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	sd := newSystemd(t, s.dir)
	s.configure(`  - { match: { path: /a }, respond: { status: ${STATUS} } }`)
	s.environment = append(s.environment, "STATUS=202")
	c := sd.run(s)
	sd.hear("FDSTORE=1")
	c.Process.Kill()
	c.Process.Wait()

	s.environment = append(s.environment, "STATUS=")
	ctx, cancel := context.WithCancel(t.Context())
	var err error
	go func() {
		defer cancel()
		_, err = admin.Dial(s.socket()).Status(ctx)
	}()
	s.until("lbctl gets a response", func() bool {
		sd.run(s).Process.Wait()
		return ctx.Err() != nil
	})
	if e, ok := err.(*admin.Error); !ok || !strings.Contains(e.Detail, "variable STATUS") || !strings.Contains(e.Hint, "journalctl") {
		t.Errorf("lbctl gets %#v", err)
	}
	s.awaitStatus("a", 202)
}
