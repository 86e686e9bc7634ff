package node

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/atomicfile"
	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/terms"
)

// ringSize is how many events the ring holds. A full ring normally drops its oldest event to make room. But routine
// events (see api.IsRoutine) must not crowd out important ones. So if the ring holds more than maxRoutine routine
// events, it drops the oldest of those instead.
const (
	ringSize   = 1024
	maxRoutine = ringSize / 8
)

// ring keeps the newest events. Readers never block writers. A slow reader misses events, and can tell from the gap in
// the sequence numbers.
//
// A file with one line per event preserves the events for the next supervisor, which continues the numbering. The file
// is rewritten when it reaches 2*ringSize lines. Events that cannot be written stay in memory.
type ring struct {
	mu      sync.Mutex    // guards the fields below
	events  []terms.Event // oldest first
	routine int           // number of routine events in events
	lastSeq uint64        // sequence number of the newest event; numbering starts at 1
	more    chan struct{} // closed by the next event

	path  string
	file  *os.File // nil if events are not being saved
	lines int      // lines in the file
	torn  bool     // the last line is incomplete
}

func (r *ring) add(e terms.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastSeq++
	e.Seq = r.lastSeq
	r.keep(e)
	r.write(e)
	if r.more != nil {
		close(r.more)
		r.more = nil
	}
}

func (r *ring) keep(e terms.Event) {
	r.events = append(r.events, e)
	if api.IsRoutine(e) {
		r.routine++
	}
	if len(r.events) <= ringSize {
		return
	}
	oldest := 0
	if r.routine > maxRoutine {
		oldest = slices.IndexFunc(r.events, api.IsRoutine)
	}
	if api.IsRoutine(r.events[oldest]) {
		r.routine--
	}
	r.events = slices.Delete(r.events, oldest, oldest+1)
}

// after returns the events after a sequence number, oldest first. It also returns a channel that is closed when the
// next event arrives.
func (r *ring) after(seq uint64) ([]terms.Event, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := r.since(seq)
	if r.more == nil {
		r.more = make(chan struct{})
	}
	return out, r.more
}

func (r *ring) since(seq uint64) []terms.Event {
	first := sort.Search(len(r.events), func(i int) bool { return r.events[i].Seq > seq })
	return append([]terms.Event(nil), r.events[first:]...)
}

// keepIn loads the events saved at path, and appends future events to that file.
func (r *ring) keepIn(path string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	text, err := os.ReadFile(path)
	if err != nil && !os.IsNotExist(err) {
		return fmt.Errorf("read the saved events: %w", err)
	}
	for line := range bytes.Lines(text) {
		var e terms.Event
		if json.Unmarshal(line, &e) == nil && e.Seq > r.lastSeq {
			r.lastSeq = e.Seq
			r.keep(e)
		}
	}
	r.path = path
	return r.rewrite()
}

// rewrite replaces the file with the events now in the ring. If the rewrite fails, no more events are saved, because
// the file must not grow without limit.
func (r *ring) rewrite() error {
	r.drop()
	all := r.since(0)
	var text []byte
	for _, e := range all {
		text = append(text, line(e)...)
	}
	if err := atomicfile.Write(r.path, text, 0o600); err != nil {
		return fmt.Errorf("save the events: %w", err)
	}
	f, err := os.OpenFile(r.path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return fmt.Errorf("save the events: %w", err)
	}
	r.file, r.lines, r.torn = f, len(all), false
	return nil
}

func line(e terms.Event) []byte {
	text, err := json.Marshal(e)
	if err != nil {
		return nil // skip the event; Marshal fails for a time after the year 9999
	}
	return append(text, '\n')
}

func (r *ring) write(e terms.Event) {
	if r.file == nil {
		return
	}
	if r.lines >= 2*ringSize {
		// Rewrite the file instead of appending; the ring already contains e. If the rewrite fails, events are no
		// longer saved.
		_ = r.rewrite()
		return
	}
	text := line(e)
	if r.torn {
		text = append([]byte{'\n'}, text...)
	}
	_, err := r.file.Write(text)
	r.torn = err != nil
	r.lines++
}

// drop closes the file.
func (r *ring) drop() {
	if r.file != nil {
		r.file.Close()
		r.file = nil
	}
}

func (r *ring) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drop()
}

// The ring's file is in run_dir, so that a slow disk cannot delay the node. A copy in data_dir survives a reboot.
const (
	eventsCopy      = "events.json"
	copyEventsEvery = 5 * time.Second // minimum interval; a power cut loses the events since the last copy
)

// recallEvents fills the ring from the copy in data_dir, if the ring is empty.
func (n *Node) recallEvents() {
	var saved []terms.Event
	if all, _ := n.events.after(0); len(all) > 0 || n.dataDir.Load(eventsCopy, &saved) != "" {
		return
	}
	for _, e := range saved {
		if e.Kind == "packet.dropped" {
			e.Detail = withMaskedSource(e, n.booted.Log.Mask())
		}
		n.events.add(e)
	}
}

// runCopyEvents updates the copy after new events, until ctx ends.
func (n *Node) runCopyEvents(ctx context.Context) {
	for ended := false; !ended; {
		select {
		case <-time.After(copyEventsEvery):
		case <-ctx.Done():
			ended = true
		}
		all, more := n.events.after(0)
		_ = n.dataDir.Save(eventsCopy, all) // ignore the error; the status reports a full disk separately
		select {
		case <-more:
		case <-ctx.Done():
		}
	}
}

// event saves and logs an event. All events of a node pass through it.
func (n *Node) event(e terms.Event) {
	if e.Time.IsZero() {
		e.Time = n.opts.Now()
	}
	n.events.add(e)
	n.log.Log(context.Background(), levelOf(e.Kind), e.Kind, "subject", e.Subject, "reason", e.Reason, "detail", e.Detail)
}

// withMaskedSource returns the detail of an event about a packet. It masks all addresses but the destination, which is the
// event's subject.
func withMaskedSource(e terms.Event, mask *clientaddr.Mask) string {
	if mask == nil {
		return e.Detail
	}
	destination := " > " + e.Subject
	source, rest, found := strings.Cut(e.Detail, destination)
	if !found {
		return mask.Text(e.Detail)
	}
	return mask.Text(source) + destination + mask.Text(rest)
}

// warningKinds lists the event kinds that are logged as warnings. Each entry is the part of the kind after the dot. For
// example, "down" matches backend.down.
var warningKinds = []string{
	"down", "ejected", "stuck", "rejected", "failed", "upgrade-failed", "error", "exceeded", "drain-overdue", "reverted", "drift",
	"withdrawn", "busy", "unfollowed", "postponed",
}

// levelOf returns the log level of an event.
func levelOf(kind string) slog.Level {
	if _, what, _ := strings.Cut(kind, "."); slices.Contains(warningKinds, what) {
		return slog.LevelWarn
	}
	return slog.LevelInfo
}

// Events returns the events after a sequence number, oldest first. It also returns a channel that is closed when the
// next event arrives.
func (n *Node) Events(after uint64) ([]terms.Event, <-chan struct{}) { return n.events.after(after) }
