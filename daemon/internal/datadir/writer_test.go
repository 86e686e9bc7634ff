package datadir

import (
	"errors"
	"io/fs"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyTheNewestWriteWaitsBehindAHangingOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Writer
		var written []int
		disk := make(chan struct{})
		for i := range 100 {
			err := w.Do(time.Second, func() error {
				<-disk
				written = append(written, i)
				return nil
			})
			if !errors.Is(err, ErrHanging) {
				t.Fatalf("write %d returned %v, want %v", i, err, ErrHanging)
			}
		}
		close(disk)
		synctest.Wait()
		if want := []int{0, 99}; !slices.Equal(written, want) {
			t.Errorf("the writes %v ran, want %v", written, want)
		}
		if err := w.Do(time.Second, func() error { return fs.ErrPermission }); !errors.Is(err, fs.ErrPermission) {
			t.Errorf("after the hang, a failing write returned %v", err)
		}
	})
}
