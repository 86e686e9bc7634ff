package journal

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestAStalledReaderStopsNoCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, pipe := io.Pipe()
		w, began := queuedWriter{new(queue), pipe}, time.Now()
		for range 1 + maxQueued + 7 {
			fmt.Fprintln(w, "line")
		}
		if took := time.Since(began); took != maxWait {
			t.Errorf("the callers waited for %v", took)
		}
		time.AfterFunc(time.Second, func() { pipe.Close() })
		if text, _ := io.ReadAll(r); bytes.Count(text, []byte("line\n")) != 1+maxQueued || !bytes.HasSuffix(text, []byte("lines=7\n")) {
			t.Errorf("got %s", text)
		}
	})
}
