package admin

import (
	"context"
	"slices"
	"sync"
	"time"
)

// dashboardCache creates one overview for all open pages, so that many pages cost little.
type dashboardCache struct {
	server *endpointServer

	mu      sync.Mutex // guards the fields below
	current *overview
	expires time.Time
	// followsPoints is set on a single large node, where asking the workers for their counters costs far more than all else.
	// Such a node makes an overview from the counters of each new point.
	followsPoints bool
	position      int         // of the last point that an overview has seen
	readings      []Counters  // oldest first
	cacheMarks    [2]Counters // the older one gives the hit ratios of quiet sites
	release       *time.Timer

	minutesMu     sync.Mutex // guards the fields below; mu may be held for seconds
	minutes       *LastMinutes
	minutesExpire time.Time
}

func (c *dashboardCache) latest(ctx context.Context) (*overview, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, position := c.server.control.Points(c.position)
	read := c.server.clusterState
	if c.followsPoints && position != c.position && c.server.isAlone() {
		read = c.server.stateAtLastPoint
	} else if c.current != nil && time.Now().Before(c.expires) {
		return c.current, nil
	}
	if c.readings == nil { // these let the first look have rates
		if earlier, _, err := c.server.gather(ctx, dashboardEarlier, nil); err == nil {
			c.readings = []Counters{earlier.(Counters)}
		}
	}
	now, err := read(ctx)
	if err != nil {
		return nil, err
	}
	own, _ := c.server.control.Points(0)
	c.current = newOverview(&scene{DashboardState: now, before: c.earlier(now.Counters), longBefore: c.cacheMark(now.Counters),
		gaps: c.server.peerPoints.gaps(own, now.Status.Summed, now.Status.Unanswered)})
	rows := len(now.Status.Routes) + len(now.Traffic.Hosts) + len(now.Backends) + len(now.Certificates)
	c.expires = time.Now().Add(min(time.Duration(1+rows/rowsPerSecond)*refreshEvery, slowestRefresh) - refreshEvery/2)
	c.position, c.followsPoints = position, rows >= rowsPerSecond && c.server.isAlone()
	if c.followsPoints {
		c.expires = time.Now().Add(PointStep + 2*refreshEvery) // in case the next point is late
	}
	if c.release != nil {
		c.release.Stop()
	}
	c.release = time.AfterFunc(2*slowestRefresh, c.forget)
	return c.current, nil
}

// forget frees the memory once no page is open.
func (c *dashboardCache) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.current, c.readings, c.cacheMarks, c.followsPoints = nil, nil, [2]Counters{}, false
	c.minutesMu.Lock()
	defer c.minutesMu.Unlock()
	c.minutes = nil
}

// lastMinutes returns the sum of all nodes, which changes only with each point.
func (c *dashboardCache) lastMinutes(ctx context.Context) *LastMinutes {
	c.minutesMu.Lock()
	defer c.minutesMu.Unlock()
	if c.minutes != nil && time.Now().Before(c.minutesExpire) {
		return c.minutes
	}
	var m LastMinutes // an error leaves it empty, so that its rates are unknown
	if c.server.isAlone() {
		m, _ = c.server.control.LastMinutes(ctx)
	} else if sum, _, err := c.server.gather(ctx, lastMinutesPath, nil); err == nil {
		m = sum.(LastMinutes)
	}
	c.minutes, c.minutesExpire = &m, time.Now().Add(PointStep-refreshEvery/2)
	return c.minutes
}

// cacheMark returns the cache's counters from up to two minutes ago.
func (c *dashboardCache) cacheMark(now Counters) Counters {
	mark := Counters{Traffic: Traffic{Time: now.Traffic.Time, Summed: now.Traffic.Summed, Listeners: now.Traffic.Listeners}, Cache: now.Cache}
	switch newest := &c.cacheMarks[1].Traffic; {
	case newest.Time.IsZero(), !slices.Equal(newest.Summed, mark.Traffic.Summed):
		c.cacheMarks = [2]Counters{mark, mark}
	case mark.Traffic.Time.Sub(newest.Time) >= time.Minute:
		c.cacheMarks = [2]Counters{c.cacheMarks[1], mark}
	}
	return c.cacheMarks[0]
}

// earlier returns the newest reading that is about rateWindow old, or else the oldest one, and keeps the present one.
func (c *dashboardCache) earlier(now Counters) (before Counters) {
	age := func(r Counters) time.Duration { return now.Traffic.Time.Sub(r.Traffic.Time) }
	c.readings = slices.DeleteFunc(c.readings, func(r Counters) bool { // a sum of other nodes gives no rates
		return r.Traffic.Time.IsZero() || age(r) <= 0 || !slices.Equal(r.Traffic.Summed, now.Traffic.Summed)
	})
	for len(c.readings) > 1 && age(c.readings[1]) >= rateWindow-refreshEvery/2 {
		c.readings = slices.Delete(c.readings, 0, 1)
	}
	if len(c.readings) > 0 && age(c.readings[0]) >= refreshEvery/4 { // in less time, one request would be a high rate
		before = c.readings[0]
	}
	c.readings = append(c.readings, now)
	return before
}
