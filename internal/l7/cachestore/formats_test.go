package cachestore

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachedisk"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		golden.Format{Name: fmt.Sprintf("memory-%d.gz", Layout), Write: image(false), Read: readImage(false)},
		golden.Format{Name: fmt.Sprintf("disk-%d.gz", diskLayout), Write: image(true), Read: readImage(true)},
		golden.Stable(fmt.Sprintf("layout-%d.json", Layout), map[string]any{
			"parts": fmt.Sprint(arrange(MinSize)), "header": golden.Offsets[header](), "record": golden.Offsets[record](),
			"order":   golden.Offsets[order](),
			"process": golden.Offsets[process](), "disk": golden.Offsets[diskState](), "peer": golden.Offsets[peer](),
		}),
	)
}

// image returns the memory or the disk of a cache with one object, and one that a purge has removed. Time is
// virtual, so that the objects never expire.
func image(ofDisk bool) func(*testing.T) []byte {
	return func(t *testing.T) (text []byte) {
		synctest.Test(t, func(t *testing.T) {
			file, disk := newMemory(t, MinSize), newDisk(t)
			s := openWith(t, file, disk)
			fillDisk(t, s, meta(1000), page, page+"/purged")
			golden.Must(s.Purge(t.Context(), Purge{Scope: ScopeURL, Text: page + "/purged"}))
			if err := errors.Join(s.AwaitRecord(t.Context()), s.Close()); err != nil {
				t.Fatal(err)
			}
			if ofDisk {
				file = disk.File.(cachedisk.OSFile).File
			}
			text = golden.Image(file)
		})
		return text
	}
}

func readImage(ofDisk bool) func(*testing.T, []byte) {
	return func(t *testing.T, text []byte) {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Minute)
			memory, disk := newMemory(t, MinSize), newDisk(t)
			if ofDisk {
				golden.Restore(t, disk.File.(cachedisk.OSFile).File, text)
			} else {
				golden.Restore(t, memory, text)
			}
			s := openWith(t, memory, disk)
			defer s.Close()
			eventually(t, "the disk is ready", s.disks[0].ready.Load)
			w := s.NewWriter()
			defer w.Close()
			wantCopy(t, s, w, page, bodyOf(page, 1000))
			if state := restore(t, s, w, []byte(page+"/purged")); state != Missing {
				t.Errorf("the purged object is %v", state)
			}
		})
	}
}
