package handler

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/google/renameio/v2"

	"github.com/cirque-lb/lb/cmd/internal/admin"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/stats"
)

// This file keeps the rates of the last hour, so that the dashboard has graphs when it opens.
//
// The counters come from the supervisor, so the end of a worker loses no point. A file passes the points to the next
// supervisor. All methods may be called concurrently. Start at Recorder.Run.

const (
	step      = 5 * time.Second // between two points
	span      = time.Hour
	maxPoints = int(span / step)
	saveEvery = 12              // points; a crash of the supervisor loses at most these
	minWindow = 2 * time.Second // of the first rates of a page
)

// TimelineOptions has the sources of a Recorder.
type TimelineOptions struct {
	Workers TimelineWorkers
	Packets func() []stats.Sample // lbd_xdp_packets_total
	File    string
	Now     func() time.Time // the displayed time
	Log     *slog.Logger
}

// TimelineWorkers has the counters of all workers, like supervisor.Supervisor.
type TimelineWorkers interface {
	Stats() stats.Stats     // requests them from the workers
	LastStats() stats.Stats // wakes no worker
}

// Reading has the counters of a node at one time. Do not modify them.
type Reading struct {
	Time    time.Time
	Stats   stats.Stats
	Packets []stats.Sample
}

// Timeline computes a point from each two readings.
type Timeline struct {
	options TimelineOptions

	mu           sync.Mutex    // guards the fields below
	points       []admin.Point // oldest first
	added        int           // points since the start, with those of the file
	last, before Reading       // zero until Run begins
}

// NewTimeline returns a recorder with the points of the previous supervisor.
func NewTimeline(o TimelineOptions) *Timeline {
	r := &Timeline{options: o}
	var saved []admin.Point
	text, err := os.ReadFile(o.File)
	if err == nil {
		err = json.Unmarshal(text, &saved)
	}
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			o.Log.Warn("the dashboard's graphs begin empty", "err", err)
		}
		return r
	}
	for _, p := range saved {
		r.add(p)
	}
	return r
}

// Run adds points until the context ends. The workers must be running.
func (r *Timeline) Run(ctx context.Context) {
	defer r.save()
	first := r.reading(r.options.Workers.Stats())
	r.mu.Lock()
	r.before, r.last = first, first
	r.mu.Unlock()
	for n, then, busy := 1, totalsOf(first), false; ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-pace.After(step):
		}
		// The last counters of a busy worker are up to 10 s old, which would distort the rates. Those of an idle one are exact.
		reading := r.reading(r.options.Workers.LastStats())
		now := totalsOf(reading)
		if busy || now.responses() != then.responses() {
			reading = r.reading(r.options.Workers.Stats())
			now = totalsOf(reading)
		}
		r.mu.Lock()
		r.before, r.last = r.last, reading
		r.add(now.since(then))
		r.mu.Unlock()
		then, busy = now, now.responses() != then.responses()
		if n%saveEvery == 0 {
			r.save()
		}
	}
}

func (r *Timeline) reading(s stats.Stats) Reading {
	return Reading{Time: r.options.Now(), Stats: s, Packets: r.options.Packets()}
}

// add appends a point. It removes those that are too old, and those that are later because the clock was set back.
func (r *Timeline) add(p admin.Point) {
	r.points = slices.DeleteFunc(r.points, func(o admin.Point) bool { return o.Time >= p.Time || o.Time <= p.Time-span.Milliseconds() })
	r.points = append(slices.Delete(r.points, 0, max(0, len(r.points)+1-maxPoints)), p)
	r.added++
}

func (r *Timeline) save() {
	points, _ := r.Points(0)
	text, err := json.Marshal(points)
	if err == nil {
		err = renameio.WriteFile(r.options.File, text, 0o600, renameio.WithTempDir(filepath.Dir(r.options.File)))
	}
	if err != nil {
		r.options.Log.Warn("the dashboard's graphs will not survive a restart", "err", err)
	}
}

// Points returns the points after a position, oldest first, and the position of the last one. Position 0 precedes all.
func (r *Timeline) Points(after int) (points []admin.Point, last int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.points[max(0, len(r.points)-(r.added-after)):]), r.added
}

// Earlier returns counters of some seconds ago, from which current rates follow. It returns false until Run has begun.
func (r *Timeline) Earlier() (Reading, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.options.Now().Sub(r.last.Time) < minWindow {
		return r.before, true
	}
	return r.last, !r.last.Time.IsZero()
}
