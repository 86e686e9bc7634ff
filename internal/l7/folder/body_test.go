package folder

import (
	"os"
	"testing"
)

func TestAClientThatDoesNotReadGetsOnePieceThatFitsItsRoom(t *testing.T) {
	for room, piece := range map[int]int{0: minPiece, 3*minPiece - 1: 2 * minPiece, 1 << 30: maxPiece} {
		simulate(t, plainRoute, func(w *world) {
			want := w.write("a", maxPiece+1, usualTime)
			c := w.begin("GET /a")
			c.isSlow, c.room = true, room
			w.settle()
			expect(w, "bytes", len(c.body), piece)
			c.resume()
			c.expectBody(want)
		})
	}
}

func TestALongBodyLetsTheLoopDoOtherWork(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		want := w.write("a", maxKept, usualTime)
		w.get("/a")
		w.get("/a")
		c := w.begin("GET /a")
		expect(w, "bytes in the first turn", len(c.body), bytesAtOnce)
		c.expectBody(want)
	})
}

func TestANetworkFileIsReadOffTheLoopOnePieceAtATime(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		want := w.write("a", 4*minPiece, usualTime)
		c := w.stall("/a")
		c.download().isLocal = false
		c.resume()
		c.download().ResumeBody()
		w.pass(0)
		expect(w, "pieces", c.pieces, 1)
		expect(w, "reads", w.runDisk(), 1)
		c.expectBody(want)
	})
}

func TestAReadForAClientThatHasLeftReachesNoOther(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		w.write("a", 2*minPiece, usualTime)
		want := w.write("b", 1, usualTime)
		c := w.stall("/a")
		c.resume()
		c.leave()
		w.pass(0)
		w.get("/b").expectBody(want)
	})
}

func TestAFileThatChangesCutsItsDownloadOff(t *testing.T) {
	for _, size := range []int{0, 3*minPiece + 1} {
		simulate(t, plainRoute, func(w *world) {
			w.write("a", 3*minPiece, usualTime)
			c := w.stall("/a")
			c.download().isLocal = true
			w.write("a", size, usualTime)
			c.resume()
			w.settle()
			expect(w, "cut off", c.x == nil && !c.isComplete, true)
		})
	}
}

// getBySendFile downloads /a several times, and returns the last client.
func (w *world) getBySendFile(times int, fields ...string) (c *client) {
	for range times {
		c = w.begin("GET /a", fields...)
		c.sendFile = true
		w.settle()
	}
	return c
}

func TestOnlyDownloadsThatCouldUseSendFileEarnASnapshot(t *testing.T) {
	simulate(t, copiesRoute, func(w *world) {
		want, compressed := w.write("a", maxKept+1, usualTime), w.write("a.gz", maxKept+2, usualTime)
		w.get("/a")
		w.get("/a")
		w.getBySendFile(snapshotAfter)
		w.getBySendFile(1, acceptsGzip)
		expect(w, "early snapshot", w.kept("a").snapshot.Load(), nil)
		w.get("/a")
		expect(w, "bytes towards the next snapshot", w.kept("a").copied.Load(), 0)

		c := w.begin("GET /a")
		c.sendFile, c.isSlow = true, true
		w.settle()
		c.resume()
		c.expectBody(want)
		expect(w, "bytes from the snapshot", c.fromFile, len(want)-minPiece)
		expect(w, "bytes for a client without sendfile", w.get("/a").fromFile, 0)
		w.getBySendFile(1, acceptsGzip).expectBody(compressed)
	})
}

func TestASnapshotNeedsALargeUnchangedFileAndRoom(t *testing.T) {
	for name, c := range map[string]struct {
		size          int
		before, after func(*world, *file) // the snapshot is ordered between them
		want          int
	}{
		"half of the budget": {size: maxKept + 1, before: func(w *world, _ *file) { w.setBudget(2 * hugePage) }, want: 1},
		"more than that":     {size: maxKept + 1, before: func(w *world, _ *file) { w.setBudget(2*hugePage - 1) }},
		"small":              {size: maxKept},
		"not kept":           {size: maxKept + 1, before: func(w *world, f *file) { w.memory.remove(f) }, after: expectIdleDisk},
		"evicted meanwhile":  {size: maxKept + 1, after: func(w *world, f *file) { w.memory.remove(f) }},
		"changed meanwhile":  {size: maxKept + 1, after: func(w *world, _ *file) { must(w, os.Truncate(w.dir+"/a", 1)) }},
	} {
		simulate(t, plainRoute, func(w *world) {
			w.write("a", c.size, usualTime)
			l, others := w.find("a"), descriptorsOf("/memfd:lbd-snapshot")
			defer l.source.Close()
			f := w.memory.keep(l.file)
			defer f.users.Add(-1)
			f.copied.Store(snapshotAfter * f.size())
			if c.before != nil {
				c.before(w, f)
			}
			l.considerSnapshot()
			if c.after != nil {
				c.after(w, f)
			}
			w.runDisk()
			expect(w, name+": has a snapshot", f.snapshot.Load() != nil, c.want == 1)
			expect(w, name+": leaks one", descriptorsOf("/memfd:lbd-snapshot") > others+c.want, false)
		})
	}
}

func expectIdleDisk(w *world, _ *file) { expect(w, "calls", w.runDisk(), 0) }
