package worker

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"runtime/pprof"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/api"
)

// maxProfile limits a profile's size in bytes, so that the profile fits into a message.
const maxProfile = 16 << 20

// runProfile records a profile and replies.
func (p *process) runProfile(c *control.Conn, m control.Message) {
	var data []byte
	err := decodeAndRun(m, func(r api.ProfileRequest) (err error) {
		if !p.profiling.TryLock() {
			return errors.New("it is recording another profile")
		}
		defer p.profiling.Unlock()
		data, err = recordProfile(r.Kind, time.Duration(r.Seconds)*time.Second)
		return err
	})
	if len(data) > maxProfile {
		data, err = nil, fmt.Errorf("the profile has more than %d MiB", maxProfile>>20)
	}
	p.answer(c, m, data, nil, err)
}

func recordProfile(kind string, length time.Duration) ([]byte, error) {
	var out bytes.Buffer
	switch kind {
	case "cpu":
		if err := pprof.StartCPUProfile(&out); err != nil {
			return nil, err
		}
		time.Sleep(length)
		pprof.StopCPUProfile()
		return out.Bytes(), nil
	case "block":
		runtime.SetBlockProfileRate(int(10 * time.Microsecond))
		time.Sleep(length)
		runtime.SetBlockProfileRate(0)
	case "mutex":
		before := runtime.SetMutexProfileFraction(10)
		time.Sleep(length)
		runtime.SetMutexProfileFraction(before)
	case "heap", "allocs":
		runtime.GC() // these profiles show the state at the last collection, which may be long ago
	case "goroutine":
	default:
		return nil, fmt.Errorf("it has no profile %q", kind)
	}
	err := pprof.Lookup(kind).WriteTo(&out, 0)
	return out.Bytes(), err
}
