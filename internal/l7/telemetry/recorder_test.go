package telemetry

import (
	"testing"
)

func TestInvalidFlightRecordersAreEmpty(t *testing.T) {
	whole := make([]byte, RecorderSize(2))
	NewRecorders(whole, 2)
	for n := range 200 {
		ReadRecorder(whole[:n]) // must not panic
		broken := append([]byte(nil), whole...)
		for i := range 32 {
			broken[(n*37+i*101)%len(broken)] ^= byte(n + i)
		}
		ReadRecorder(broken)
	}
	if f := ReadRecorder(make([]byte, 4096)); f.Begun != 0 || f.Requests == nil || len(f.Requests) != 0 {
		t.Errorf("got %+v", f)
	}
}
