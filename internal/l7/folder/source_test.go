package folder

import (
	"os"
	"testing"
)

func TestADownloadEndsWellIfItsFileHasOnlyGrown(t *testing.T) {
	const size, unchanged = 2 * maxKept, -1
	for _, earlier := range []int{0, 3} { // downloads, which leave a checksum of the whole file
		for _, overwrittenAt := range []int64{unchanged, 0, size - 1} {
			simulate(t, plainRoute, func(w *world) {
				want := w.write("a", size, usualTime)
				for range earlier {
					w.get("/a")
				}
				c := w.begin("GET /a")
				c.isSlow = true
				w.settle()
				f, err := os.OpenFile(w.dir+"/a", os.O_WRONLY, 0)
				must(w, err)
				defer f.Close()
				_, err = f.WriteAt([]byte("a line\n"), size)
				must(w, err)
				if overwrittenAt != unchanged {
					_, err = f.WriteAt([]byte{^want[overwrittenAt]}, overwrittenAt)
					must(w, err)
				}
				c.isSlow = false
				c.resume()
				w.settle()
				expect(w, "complete", c.isComplete, overwrittenAt == unchanged)
				if c.isComplete {
					c.expectBody(want)
				}
			})
		}
	}
}
