package folder

import (
	"net/netip"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
)

func TestHangingCallsAreBoundedButEachFolderRunsOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, hang := &Service{extraCalls: make(chan struct{}, maxCalls+1)}, make(chan struct{})
		var started atomic.Int32
		for _, want := range []int32{maxCalls, 3, 1} {
			d, before := newDisk(s, place{}), started.Load()
			for range 2 * maxCalls {
				d.submit(func() {
					started.Add(1)
					<-hang
				})
			}
			synctest.Wait()
			expect(t, "running calls", started.Load()-before, want)
		}
		close(hang)
		synctest.Wait()
		expect(t, "all calls", started.Load(), 3*2*maxCalls)
		expect(t, "permits in use", len(s.extraCalls), 0)
	})
}

func TestTheLookupsOfOneTurnShareCalls(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		for range batchSize + 1 {
			w.begin("GET /a")
		}
		w.pass(0)
		expect(w, "calls", w.runDisk(), 2)
	})
}

func TestAShortageOfOpenFilesNamesTheLimitThatCausesIt(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		heavy := fairshare.Client{Network: netip.MustParseAddr("192.0.2.1")}
		expect(w, "at first", w.shortageFor(heavy.Network), nil)
		w.open.Add(heavy)
		defer w.open.Release(heavy)
		w.descriptors = descriptorShare
		expect(w, "limit", w.shortageFor(heavy.Network).Limit, "LimitNOFILE")
		w.setBudget(1)
		expect(w, "limit", w.shortageFor(heavy.Network).Limit, "limits.memory")
	})
}

func TestAReloadKeepsTheDiskAndFollowsNewSecrets(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		first := w.stage
		w.configure("routes: [files: DIR]")
		expect(w, "secrets", w.stage.secrets, first.secrets)
		must(w, os.Symlink(w.dir, w.dir+".link"))
		w.get("/a").expectHead(404)
		w.configure("node: { data_dir: DIR.link/data }\nroutes: [files: DIR]")
		expect(w, "disk", w.stage.disk, first.disk)
		w.get("/a").expectHead(503)
	})
}

func TestAFolderKnowsSinceWhenItsLinksLeadToTheirTarget(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		link := w.dir + "/current"
		d := newDisk(w.Service, place{folder: link})
		point := func(to string) {
			must(w, os.MkdirAll(w.dir+to, 0o755))
			must(w, os.RemoveAll(link))
			must(w, os.Symlink(w.dir+to, link))
		}
		expectTarget := func(d *disk, path string, movedAt time.Time) {
			w.Helper()
			r, err := d.openRoot()
			must(w, err)
			defer r.Close()
			expect(w, "path", r.path, w.dir+path)
			expect(w, "time of the move", r.movedAt, movedAt)
		}
		start := time.Now()
		expectTarget(w.stage.disk, "", time.Time{})
		point("/1")
		expectTarget(d, "/1", start)
		w.pass(freshFor)
		expectTarget(d, "/1", start)
		point("/2") // another directory shows at once
		expectTarget(d, "/2", time.Now())
		must(w, os.Rename(w.dir+"/2", w.dir+"/3"))
		point("/3") // another name for the same one shows later
		expectTarget(d, "/2", time.Now())
		w.pass(freshFor)
		expectTarget(d, "/3", time.Now())

		old, err := os.OpenRoot(w.dir + "/1")
		must(w, err)
		defer old.Close()
		if _, err := d.resolve(old); err == nil {
			w.Error("a directory that was opened before the swap gets the path of its successor")
		}
	})
}
