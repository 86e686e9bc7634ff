package folder

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/secretpath"
)

// find runs the first half of a lookup.
func (w *world) find(name string) *lookup {
	r, err := w.stage.disk.openRoot()
	must(w, err)
	defer r.Close()
	l := &lookup{stage: w.stage, names: []candidate{{name: name}}}
	must(w, l.find(r))
	return l
}

// occupy makes requests queue at a gate.
func (w *world) occupy(g *fairshare.Gate) (release func()) {
	must(w, g.Acquire(w.Context(), fairshare.Client{}))
	return func() {
		g.Release()
		w.settle()
	}
}

func TestOnlyAFileThatKeepsChangingIsLookedUpThreeTimes(t *testing.T) {
	for err, want := range map[error]struct{ lookups, status int }{errChanged: {3, 503}, errBusy: {1, 503}, fs.ErrPermission: {1, 403}} {
		simulate(t, plainRoute, func(w *world) {
			w.write("a", 1, usualTime)
			c := w.begin("GET /a")
			w.pass(0)
			for range want.lookups {
				c.expectHead(0)
				w.runDisk()
				c.download().lookup.err = err
				w.pass(0)
			}
			c.expectHead(want.status)
		})
	}
}

func TestOnlyAMissInAReplacedFolderIsLookedUpAgain(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		old, next := w.write("old", 1, usualTime), w.write("../next/new", 2, usualTime)
		find := w.secrets.find
		w.secrets.find = func() *secretpath.Set { // runs when the folder is open
			expect(w, "deploy", errors.Join(os.Rename(w.dir, w.dir+".old"), os.Rename(filepath.Dir(w.dir)+"/next", w.dir)), nil)
			return find()
		}
		hit, miss := w.begin("GET /old"), w.begin("GET /new")
		hit.expectBody(old)
		miss.expectBody(next)
		w.get("/old").expectHead(404)
	})
}

func TestABusyFileIsServedFromMemoryWhileItIsFresh(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		old := w.write("a", 1, usualTime)
		w.get("/a")
		expect(w, "kept after one request", w.kept("a"), nil)
		w.get("/a")
		next := w.write("a", 2, usualTime)
		w.pass(freshFor)
		w.get("/a").expectBody(old)
		w.pass(1)
		w.get("/a").expectBody(next)
	})
}

func TestADownloadHoldsADescriptorOrAPinUnlessItsBodyIsShort(t *testing.T) {
	type holds struct{ descriptors, pins int }
	for size, steps := range map[int][2]holds{minPiece: {}, minPiece + 1: {{1, 0}, {0, 1}}, maxKept + 1: {{1, 0}, {1, 0}}} {
		simulate(t, plainRoute, func(w *world) {
			w.write("a", size, usualTime)
			for _, want := range steps { // the second request makes the file busy
				c := w.begin("GET /a")
				w.pass(0)
				w.runDisk()
				expect(w, "held", holds{w.open.Load(), len(w.memory.pins)}, want)
				c.leave()
				w.settle()
			}
		})
	}
}

func TestAClientThatMayPinNoMoreGetsThePlainFileFromTheDisk(t *testing.T) {
	simulate(t, compressingRoute, func(w *world) {
		want := w.write("a.js", 2*minPiece, usualTime)
		w.get("/a.js", acceptsGzip).expectHead(200, "content-encoding: gzip")
		w.memory.pinned, w.memory.shares[fairshare.Site(netip.MustParseAddr("192.0.2.1"))] = maxMemory, maxMemory
		c := w.get("/a.js", acceptsGzip)
		c.expectHead(200, "content-encoding: ")
		c.expectBody(want)
	})
}

func TestLookupsAndOpenFilesAreBounded(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		w.write("a", maxKept+1, usualTime)
		for counter, limit := range map[*fairshare.Counter]int{&w.stage.disk.lookups: maxLookups, &w.open: w.maxOpen()} {
			for range 2 * limit {
				counter.Add(fairshare.Client{})
			}
			w.get("/a").expectHead(503)
			*counter = fairshare.Counter{}
		}
	})
}

func TestRequestsThatWaitForCompressionShareItAndDelayNoOther(t *testing.T) {
	simulate(t, compressingRoute, func(w *world) {
		want := w.write("a.js", 2000, usualTime)
		release := w.occupy(w.stage.disk.encoding)
		late := w.begin("GET /a.js", acceptsGzip)
		w.get("/a.js").expectBody(want)
		late.expectHead(0)
		w.pass(encodeWait)
		late.expectBody(want)
		first, second := w.get("/a.js", acceptsGzip), w.get("/a.js", acceptsGzip)
		release()
		first.expectHead(200, "content-encoding: gzip", "accept-ranges: ")
		second.expectBody(first.body)
	})
}

func TestAFileIsNotCompressedWithoutMemory(t *testing.T) {
	simulate(t, compressingRoute, func(w *world) {
		want := w.write("a.js", 2000, usualTime)
		w.setBudget(2000)
		w.get("/a.js", acceptsGzip).expectBody(want)
	})
}

func TestOnlyALargeFileQueuesForItsHash(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		w.write("small", maxKept, fixedTime)
		want := w.write("large", maxKept+1, fixedTime)
		release := w.occupy(w.stage.disk.hashing)
		small := w.find("small")
		expect(w, "the small file leaves its batch", small.isSlow(), false)
		small.complete()
		must(w, small.err)
		small.release(small.owner)
		late := w.get("/large")
		late.expectHead(0)
		expect(w, "the hash will be kept", w.kept("large") != nil, true)
		time.Sleep(hashWait)
		w.settle()
		late.expectHead(503)
		c := w.get("/large")
		release()
		c.expectBody(want)
	})
}

func TestALookupClosesTheCopiesThatItDoesNotSend(t *testing.T) {
	for _, modified := range []time.Time{usualTime, fixedTime} {
		simulate(t, copiesRoute, func(w *world) {
			w.write("a", 3, modified)
			w.write("a.br", 2, modified)
			want := w.write("a.gz", 1, modified)
			w.get("/a", acceptsGzip).expectBody(want)
		})
	}
}

func TestAFileThatChangesDuringItsLookupLeavesNoBytesInMemory(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		for _, modified := range []time.Time{usualTime, usualTime, fixedTime} { // first seen, busy, and hashed
			w.write("a", 2, modified)
			l := w.find("a")
			w.write("a", 1, modified)
			l.complete()
			expect(w, "error", l.err, errChanged)
			expect(w, "body", l.file.bodies[plain].Load(), nil)
			w.expectNoLeak()
			w.memory.isBusy(l.file.key)
		}
	})
}

func TestAShortFileWithoutRoomInMemoryIsStillSent(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		want := w.write("a", 2000, usualTime)
		w.setBudget(2000)
		for range 2 {
			w.get("/a").expectBody(want)
		}
		expect(w, "body", w.kept("a").bodies[plain].Load(), nil)
	})
}

func TestOnlyTheDirectoryThatWasAskedForGetsASlash(t *testing.T) {
	simulate(t, `files: { folder: DIR, try: ["{path}.html"], fallback: app }`, func(w *world) {
		for _, dir := range []string{"a", "b", "c.html", "d/index.html", ".e"} {
			w.write(dir+"/index.html", 1, usualTime)
		}
		page, app := w.write("b.html", 2, usualTime), w.write("app", 3, usualTime)
		w.get("/a").expectHead(301, "location: ./a/", "cache-control: ")
		w.get("/b").expectBody(page)
		for _, path := range []string{"/c", "/d/", "/.e"} {
			w.get(path).expectBody(app)
		}
	})
}

func TestAFolderLogsOneErrorInEachPeriod(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		must(w, os.Remove(w.dir))
		for period := range 2 {
			w.get("/a")
			w.get("/a").expectHead(503)
			expect(w, "lines", strings.Count(w.log.String(), "cannot serve a file"), period+1)
			w.pass(logEvery)
		}
	})
}
