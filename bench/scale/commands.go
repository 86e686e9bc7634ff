package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	// commandPause follows each command, and counts for its CPU time. It outlasts the time for which lbd reuses the workers' reports.
	commandPause = 250 * time.Millisecond
	// drainWindow is the duration for which a waiting drain is measured, which is one period of lbd's slowest regular work.
	drainWindow = 10 * time.Second
	// heldDownloads are enough to keep both backends of a site busy.
	heldDownloads = 16

	maxDrainPoints = 15  // of a core, above rest
	maxAddRatio    = 0.2 // of the wall time of HAProxy's reload
)

// commandCosts are the results of one program, in ms for each round. The CPU times include the tool and all server processes.
type commandCosts struct {
	wall, cpu map[command][]float64
	waiting   float64 // % of a core above rest
}

// compareCommands runs the commands of all programs, after each site has had requests.
func (h hosting) compareCommands(binary, against string, rounds int) (*driver.Table, error) {
	names, programs, err := h.programs(binary, against, "-W", "-S", h.masterSocket())
	if err != nil {
		return nil, err
	}
	var operators []*operator
	var costs [3]commandCosts
	for i, p := range programs {
		r, err := p.Start("")
		if err != nil {
			return nil, err
		}
		defer r.Kill()
		if err := h.visit(r); err != nil {
			return nil, fmt.Errorf("%s: %w", names[i], err)
		}
		operators = append(operators, &operator{Running: r, hosting: h, haproxy: p.Name == "haproxy"})
		costs[i] = commandCosts{wall: map[command][]float64{}, cpu: map[command][]float64{}}
	}
	err = driver.Alternate(rounds, names, func(i int) error { return costs[i].time(operators[i], drain, undrain, list, status) })
	if err != nil {
		return nil, err
	}
	atRest := coreShares(operators...)
	err = driver.Alternate(1, names, func(i int) error {
		share, err := operators[i].whileDrainWaits()
		costs[i].waiting = share - atRest[i]
		return err
	})
	if err != nil {
		return nil, err
	}
	// This comes last, because a reload makes HAProxy forget its traffic.
	if err := driver.Alternate(rounds, names, func(i int) error { return costs[i].time(operators[i], add) }); err != nil {
		return nil, err
	}
	return commandTable(h.sites, costs[0], costs[1], costs[2]), nil
}

// time adds one round of some commands.
func (c *commandCosts) time(o *operator, commands ...command) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for _, name := range commands {
		before, began := o.CPU()+endedChildren(o.Pid), time.Now()
		tool, err := o.run(ctx, name)
		if err != nil {
			return err
		}
		c.wall[name] = append(c.wall[name], 1000*time.Since(began).Seconds())
		time.Sleep(commandPause)
		c.cpu[name] = append(c.cpu[name], 1000*(tool+o.CPU()+endedChildren(o.Pid)-before).Seconds())
	}
	return nil
}

// coreShares returns the % of a core that each program uses in the next drainWindow.
func coreShares(operators ...*operator) []float64 {
	before, shares := make([]time.Duration, len(operators)), make([]float64, len(operators))
	for i, o := range operators {
		before[i] = o.CPU()
	}
	time.Sleep(drainWindow)
	for i, o := range operators {
		shares[i] = 100 * (o.CPU() - before[i]).Seconds() / drainWindow.Seconds()
	}
	return shares
}

// whileDrainWaits returns the % of a core that the program and its tool use while a drain waits for downloads.
func (o *operator) whileDrainWaits() (float64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for range heldDownloads {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+o.Addr+"/download", nil)
		if err != nil {
			return 0, err
		}
		request.Host = siteName(0)
		response, err := transportTo(0).RoundTrip(request)
		if err != nil {
			return 0, err
		}
		defer response.Body.Close()
	}
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	var tool time.Duration
	ended, began := make(chan error, 1), time.Now()
	go func() {
		var err error
		tool, err = o.run(waiting, waitingDrain)
		ended <- err
	}()
	rig.Sleep(ctx, settleTime) // the drain's beginning has a row of its own
	share := coreShares(o)[0]
	if len(ended) > 0 {
		return 0, errors.Join(errors.New("the drain has not waited"), <-ended)
	}
	stop()
	<-ended // the error says that it was stopped
	share += 100 * tool.Seconds() / time.Since(began).Seconds()
	_, err := o.run(ctx, undrain)
	return share, err
}

func commandTable(sites int, own, haproxy, older commandCosts) *driver.Table {
	table := driver.NewTable(fmt.Sprintf("%d sites in use", sites), "lbd", "HAProxy", "older lbd", "lbd / HAProxy", "lbd / older", "target")
	row := func(what string, own, haproxy, older []float64, target float64) {
		toHAProxy, toOlder := driver.Ratio(own, haproxy), driver.Ratio(own, older)
		table.Row((target == 0 || toHAProxy <= target) && toOlder <= driver.NoisyAgainstTarget, what,
			driver.Spread(own), driver.Spread(haproxy), driver.Spread(older),
			driver.Cell("%.2f", toHAProxy), driver.Cell("%.2f", toOlder), driver.Cell("%.2f", target))
	}
	wallTargets := map[command]float64{add: maxAddRatio}
	for _, c := range []command{drain, list, status, add} {
		row(string(c)+", ms", own.wall[c], haproxy.wall[c], older.wall[c], wallTargets[c])
		row(string(c)+", ms of CPU", own.cpu[c], haproxy.cpu[c], older.cpu[c], 0)
	}
	table.Row(own.waiting <= maxDrainPoints, string(waitingDrain)+", % of a core above rest", fmt.Sprintf("%.1f", own.waiting),
		fmt.Sprintf("%.1f", haproxy.waiting), driver.Cell("%.1f", older.waiting), "", "", fmt.Sprint(maxDrainPoints))
	return table
}
