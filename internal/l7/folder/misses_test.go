package folder

import (
	"os"
	"testing"
)

// getWithoutDisk is like get, but runs only the loop.
func (w *world) getWithoutDisk(target string) *client {
	defer w.pass(0)
	return w.begin("GET " + target)
}

// missOnTheLoop asks for a missing file until the loop responds without the disk.
func (w *world) missOnTheLoop(target string) {
	w.Helper()
	w.get(target).expectHead(404)
	if !w.stage.disk.misses.Load().isLocal {
		w.Skip("the temporary directory is not on a local disk")
	}
	const attempts = 10 // a rename or a mount by any process makes the kernel give up a cached lookup
	for range attempts {
		if c := w.getWithoutDisk(target); c.status != 0 {
			c.expectHead(404, "cache-control: no-store")
			return
		}
		w.settle()
	}
	w.Fatal("each miss needs the disk")
}

func TestAMissOnTheLoopHidesNoChange(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*world)
		status int
	}{
		"the file appears":      {func(w *world) { w.write("d/a", 1, usualTime) }, 200},
		"a directory appears":   {func(w *world) { w.write("d/a/index.html", 1, usualTime) }, 301},
		"the folder is removed": {func(w *world) { must(w, os.RemoveAll(w.dir)) }, 503},
		"a link leads outside":  {func(w *world) { must(w, os.Symlink(w.dir+"-none", w.dir+"/d/a")) }, 403},
		"the directory becomes a link that leads outside": {func(w *world) {
			must(w, os.Rename(w.dir+"/d", w.dir+"-outside"))
			must(w, os.Symlink("../www-outside", w.dir+"/d"))
		}, 403},
		"a deploy brings the file": {func(w *world) {
			must(w, os.Rename(w.dir, w.dir+"-old"))
			w.write("d/a", 1, usualTime)
		}, 200},
		"a reload puts a secret into the folder": {func(w *world) {
			w.moreSecrets, w.secrets = []string{w.dir + "/d/other"}, nil
			w.configure("routes: [{ " + plainRoute + " }]")
		}, 503},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, plainRoute, func(w *world) {
				w.write("d/other", 1, usualTime)
				w.missOnTheLoop("/d/a")
				test.change(w)
				w.get("/d/a").expectHead(test.status)
				w.get("/d/a").expectHead(test.status)
			})
		})
	}
}

func TestTheLoopReportsAMissOnlyWhereALookupHasJustMissed(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		w.write("d/other", 1, usualTime)
		_, _ = os.Stat(w.dir + "/d/a") // so that the kernel knows
		w.missOnTheLoop("/a")
		expect(w, "the status in another directory, before the disk has run", w.getWithoutDisk("/d/a").status, 0)
		w.settle()
		w.pass(freshFor)
		expect(w, "the status after a pause", w.getWithoutDisk("/a").status, 0)
	})
}

func TestAMissOnTheLoopNeedsAllNamesToBeMissing(t *testing.T) {
	simulate(t, "files: { folder: DIR, try: ['{path}.html'] }", func(w *world) {
		w.missOnTheLoop("/a")
		w.write("a.html", 1, usualTime)
		w.get("/a").expectHead(200)
	})
}

func TestMissesAndHitsOfOneTurnGetTheirOwnResponses(t *testing.T) {
	simulate(t, plainRoute, func(w *world) {
		content := w.write("here", 1, usualTime)
		w.missOnTheLoop("/a")
		hit, miss, gone := w.begin("GET /here"), w.begin("GET /a"), w.begin("GET /a")
		gone.leave()
		hit.expectBody(content)
		miss.expectHead(404)
	})
}
