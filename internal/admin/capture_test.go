package admin

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

// Otherwise the deadline of the request would end every capture after writeTimeout.
func TestEachWriteOfACaptureRenewsTheDeadline(t *testing.T) {
	w := &deadlineRecorder{ResponseWriter: httptest.NewRecorder()}
	to := &stream{w: w, rc: http.NewResponseController(w)}
	for writes := 1; writes <= 2; writes++ {
		if _, err := io.WriteString(to, "packet"); err != nil || w.deadlines != writes {
			t.Fatalf("%d deadlines after %d writes, error %v", w.deadlines, writes, err)
		}
	}
}

// deadlineRecorder counts the write deadlines of a response.
type deadlineRecorder struct {
	http.ResponseWriter
	deadlines int
}

func (w *deadlineRecorder) SetWriteDeadline(time.Time) error {
	w.deadlines++
	return nil
}
