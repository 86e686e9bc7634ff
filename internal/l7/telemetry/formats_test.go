package telemetry

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/golden"
	"github.com/cirque-lb/lb/l7"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		golden.Stable("access-log.json", json.RawMessage(new(buffer).appendLine(nil, fullRecord()))),
		golden.Format{Name: "flight-recorder.bin", Write: writeRecorder, Read: func(t *testing.T, mem []byte) {
			if got, want := ReadRecorder(mem), ReadRecorder(writeRecorder(t)); len(got.Requests) != 1 || !reflect.DeepEqual(got, want) {
				t.Errorf("got %+v, want %+v", got, want)
			}
		}},
	)
}

func writeRecorder(*testing.T) []byte {
	mem := make([]byte, RecorderSize(1))
	r := &NewRecorders(mem, 1)[0]
	s := &l7.Session{Start: time.Unix(1_800_000_000, 0), Route: &l7.Route{Name: "shop"}, Request: &l7.Request{Listener: "web"}}
	s.Request.Method, s.Request.Target = "GET", "/cart"
	r.End(r.Begin(s), 502, time.Second)
	return mem
}
