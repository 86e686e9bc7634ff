package folder

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/l7"
)

// Modification times of files.
var usualTime, fixedTime = time.Unix(1700000000, 0), time.Unix(1, 0)

const (
	plainRoute       = "files: DIR"
	compressingRoute = "filters: [compress], files: DIR"
	copiesRoute      = "files: { folder: DIR, precompressed: true }"
	acceptsGzip      = "accept-encoding: gzip"
)

func expect[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// world is a real engine and a real folder, without sockets. The test owns the clock, and runs the disk's calls.
type world struct {
	*testing.T
	*Service
	stage   *stage
	dir     string
	log     strings.Builder
	clients []*client
}

// simulate runs a test with one route, and then checks that its requests leave nothing behind.
func simulate(t *testing.T, route string, test func(*world)) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	w := &world{dir: dir + "/www"}
	must(t, os.Mkdir(w.dir, 0o755))
	en, err := engine.New(engine.Options{Log: slog.New(slog.NewTextHandler(&w.log, nil))})
	must(t, err)
	defer en.Threads[0].Loop.Close()
	en.Memory.Limit.Store(1 << 30)
	synctest.Test(t, func(t *testing.T) {
		w.T, w.Service = t, New(en, nil)
		w.configure("routes: [{ " + route + " }]")
		w.stage.disk.running = maxCalls // so that calls stay in the queue
		test(w)
		for _, c := range w.clients {
			c.leave()
		}
		w.settle()
		w.expectNoLeak()
	})
}

func (w *world) configure(text string) {
	text = "listeners: { web: { bind: ':80' } }\n" + strings.ReplaceAll(text, "DIR", w.dir)
	c, err := config.Parse([]byte(text), config.Options{Filters: filter.Check()})
	must(w, err)
	s, err := (&engine.SnapshotBuilder{Engine: w.engine, Filters: filter.All, Folder: w.Build}).Prepare(1, c, nil)
	must(w, err)
	w.engine.Commit(s)
	r := c.Routes[0]
	w.stage = w.Build(c, r, r.Files).(*stage)
}

func (w *world) expectNoLeak() {
	expect(w, "lookups, open files and pins", [3]int{w.stage.disk.lookups.Load(), w.open.Load(), len(w.memory.pins)}, [3]int{})
	for _, f := range w.memory.files {
		cost := fileCost + len(f.name)
		for i := range f.bodies {
			if body := f.bodies[i].Load(); body != nil {
				cost += len(*body)
			}
		}
		if info, err := f.snapshot.Load().Stat(); err == nil {
			cost += int(info.Size())
		}
		expect(w, "the cost of "+f.name, int(f.cost), cost)
		expect(w, "its users", f.users.Load(), 0)
		w.memory.remove(f)
	}
	expect(w, "memory without files", w.memory.used, 0)
	expect(w, "descriptors", descriptorsOf(w.dir), 0)
}

func descriptorsOf(prefix string) (n int) {
	all, _ := filepath.Glob("/proc/self/fd/*")
	for _, name := range all {
		if target, _ := os.Readlink(name); strings.HasPrefix(target, prefix) {
			n++
		}
	}
	return n
}

// write creates or overwrites a file with random bytes, and returns them.
func (w *world) write(name string, size int, modified time.Time) []byte {
	p, name := make([]byte, size), filepath.Join(w.dir, name)
	_, _ = rand.NewChaCha8([32]byte{byte(size)}).Read(p)
	must(w, os.MkdirAll(filepath.Dir(name), 0o755))
	must(w, os.WriteFile(name, p, 0o644))
	must(w, os.Chtimes(name, modified, modified))
	return p
}

func (w *world) kept(name string) *file { return w.memory.find(key{w.stage.disk, name}) }

func (w *world) setBudget(bytes int64) { w.engine.Memory.Limit.Store(8 * bytes) }

// pass moves the clocks, and runs the loop but not the disk.
func (w *world) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
	l := w.threads[0].Loop
	l.Simulate(l.Now() + d)
}

// runDisk runs the calls that wait for the disk, and returns their number.
func (w *world) runDisk() int {
	calls := w.stage.disk.queue
	w.stage.disk.queue = nil
	for _, call := range calls {
		call()
	}
	synctest.Wait()
	return len(calls)
}

// settle runs the loop and the disk until neither has work.
func (w *world) settle() {
	for range 1000 {
		w.pass(0)
		if w.runDisk() == 0 {
			return
		}
	}
	w.Fatal("the disk never comes to rest")
}

// client is the downstream of one request.
type client struct {
	engine.Discard
	w        *world
	x        *engine.Exchange // nil once the request has ended
	room     int
	isSlow   bool // it pauses the download at each piece
	sendFile bool

	status           int
	length           int64
	header           l7.Header
	body             []byte
	pieces, fromFile int
	isComplete       bool
}

// begin starts a request such as "GET /a", and does not wait for the disk.
func (w *world) begin(request string, fields ...string) *client {
	method, target, _ := strings.Cut(request, " ")
	req := &l7.Request{Method: method, Target: target, Scheme: "http", Host: "a", Version: l7.HTTP11, Listener: "web",
		Client: netip.MustParseAddrPort("192.0.2.1:1")}
	for _, field := range fields {
		name, value, _ := strings.Cut(field, ": ")
		req.Header.Add(name, value)
	}
	c := &client{w: w, room: maxPiece}
	w.clients = append(w.clients, c)
	c.x = w.threads[0].NewExchange(c)
	c.x.Begin(req, true)
	return c
}

func (w *world) get(target string, fields ...string) *client {
	defer w.settle()
	return w.begin("GET "+target, fields...)
}

// stall returns a client that has stopped reading after the first piece of a file on the disk.
func (w *world) stall(target string) *client {
	c := w.begin("GET " + target)
	c.isSlow, c.room = true, 0
	w.settle()
	return c
}

func (c *client) resume() {
	c.isSlow = false
	c.x.ClientWritable()
	c.w.pass(0)
}

func (c *client) leave() {
	if c.x != nil {
		c.x.ClientGone(io.EOF)
	}
}

func (c *client) download() *download { return c.x.Upstream.(*download) }

func (c *client) expectBody(want []byte) {
	c.w.Helper()
	c.w.settle()
	if !c.isComplete || !bytes.Equal(c.body, want) {
		c.w.Errorf("status %d, complete %v, %d bytes; want the file's %d", c.status, c.isComplete, len(c.body), len(want))
	}
}

// expectHead checks fields such as "vary: Accept-Encoding". An empty value means that the field is missing.
func (c *client) expectHead(status int, fields ...string) {
	c.w.Helper()
	expect(c.w, "status", c.status, status)
	for _, field := range fields {
		name, value, _ := strings.Cut(field, ": ")
		expect(c.w, name, fmt.Sprint(c.header.Has(name), c.header.Get(name)), fmt.Sprint(value != "", value))
	}
}

func (c *client) SendHead(res *l7.Response, end bool) {
	c.status, c.length, c.header, c.isComplete = res.Status, res.Length, res.Header.Clone(), end
}

func (c *client) SendBody(p []byte, end bool) {
	c.body, c.isComplete = append(c.body, p...), end
	c.pieces++
}

func (c *client) SendFile(fd int, offset int64, n int) (sent int, blocked bool) {
	expect(c.w, "sendfile has bytes to send", n > 0, true)
	if c.isSlow {
		return 0, true
	}
	p := make([]byte, n)
	_, err := unix.Pread(fd, p, offset)
	must(c.w, err)
	c.body = append(c.body, p...)
	c.fromFile += n
	return n, false
}

func (c *client) Buffered() int {
	if c.isSlow && c.pieces > 0 {
		return engine.HighWater + 1
	}
	return 0
}

func (c *client) CanSendFile(int) bool { return c.sendFile }
func (c *client) Room() int            { return c.room }
func (c *client) Done()                { c.x = nil }
