package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// loseNode takes a node's link down and kills all its processes, as a power cut does, and
// starts it again without any state.
func (l *lab) loseNode(ctx context.Context) (r report, verdicts []verdict, err error) {
	m := l.role("node")[2]
	var flows []liveFlow
	if err := l.load.do("/flows", order{}, &flows); err != nil {
		return r, nil, err
	}
	had := 0
	for _, f := range flows {
		if f.Node == m.Name {
			had++
		}
	}
	began := time.Now()
	if err := l.cutPower(m); err != nil {
		return r, nil, err
	}
	died := time.Now()
	gone := l.until(ctx, settleTime, "its peers agree without it", func() error { return l.agreedWithout(m) })
	took := time.Since(began)
	rig.Sleep(ctx, patience+2*time.Second) // until the timeouts of its clients have expired
	if r, err = l.load.take(); err != nil {
		return r, nil, err
	}
	verdicts = append(judgeLoss(r, m.Name, had, died),
		check(gone == nil, "its peers agreed without it after %v%s", took.Round(100*time.Millisecond), because(gone)))
	if err := l.restorePower(m); err != nil {
		return r, verdicts, err
	}
	back := l.until(ctx, startTime, "the nodes agree", l.agreed)
	if err := l.announce(0); err != nil {
		return r, verdicts, err
	}
	rig.Sleep(ctx, l.window())
	again, err := l.load.take()
	r.add(again)
	return r, append(verdicts,
		check(back == nil && again.all().Failed == 0 && again.Nodes[m.Name] > 0,
			"back, it took %d new connections; %d failures%s", again.Nodes[m.Name], again.all().Failed, because(back))), err
}

// judgeLoss accepts failures of the dead node's connections only. A connection
// that was opened before the node had died and has had no response yet counts as
// the dead node's.
func judgeLoss(r report, dead string, had int, died time.Time) []verdict {
	var lost, innocent, late int
	for _, f := range r.Failures {
		switch {
		case f.Opened.After(died):
			late++
		case f.Node == dead || f.Node == "":
			lost++
		default:
			innocent++
		}
	}
	return []verdict{
		check(innocent == 0, "%d connections failed of those it had (%d lived long), and %d others", lost, had, innocent),
		check(late == 0, "%d connections opened after its death failed; the slowest took %d ms", late, r.all().Slowest),
	}
}

func (l *lab) cutPower(m machine) error {
	if l.running[m.Name] == nil {
		return fmt.Errorf("%s does not run", m.Name)
	}
	err := l.setLinks(m, "down")
	lan.KillProcesses(l.Host(m.Name))
	<-l.running[m.Name].Ended
	delete(l.running, m.Name)
	return err
}

// restorePower starts the node without its state in memory and in the kernel. The router gets
// the route to the VIP when the node is ready, as from a routing daemon that polls /readyz.
func (l *lab) restorePower(m machine) error {
	return errors.Join(
		l.announce(0, m.Name),
		os.RemoveAll(l.path(m.Name, "run")),
		os.RemoveAll(l.Pins()+"/"+m.Name),
		l.setLinks(m, "up"),
		l.startNode(m),
	)
}

// agreedWithout returns nil when no other node lists m.
func (l *lab) agreedWithout(m machine) error {
	for _, other := range l.role("node") {
		if other.Name == m.Name {
			continue
		}
		s, err := l.node(other).Status()
		if err != nil {
			return err
		}
		for _, n := range s.Nodes {
			if n.Name == m.Name && n.Listed {
				return fmt.Errorf("%s still lists %s", other.Name, m.Name)
			}
		}
	}
	return nil
}
