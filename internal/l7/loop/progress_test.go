package loop

import (
	"errors"
	"testing"
	"time"
)

type testLimits struct{ shortage *Shortage }

func (testLimits) WriteTimeout() Timeout { return Timeout{"key", 100 * time.Second} }
func (l testLimits) Shortage() *Shortage { return l.shortage }

func TestAReaderEndsByItsTimeoutItsRateOrAShortage(t *testing.T) {
	const never = 1000
	short := new(Shortage)
	nothing, trickle := func(int64) int64 { return 0 }, func(s int64) int64 { return s }
	for name, c := range map[string]struct {
		readBy    func(second int64) int64
		isBackend bool
		shortage  *Shortage
		want      error
		wantAt    int64
	}{
		"a pause":                        {readBy: nothing, want: ErrStalled, wantAt: 100},
		"a pause after a few bytes":      {readBy: func(s int64) int64 { return min(s, 3) }, want: ErrStalled, wantAt: 103},
		"pauses between large reads":     {readBy: func(s int64) int64 { return s / 99 * 8000 }, wantAt: never},
		"a byte before each timeout":     {readBy: func(s int64) int64 { return s / 99 }, want: ErrSlow, wantAt: 198},
		"a few bytes within a pause":     {readBy: func(s int64) int64 { return min(s/40, 2) + max(s-95, 0)*512 }, wantAt: never},
		"a byte every 10 s":              {readBy: func(s int64) int64 { return s / 10 }, want: ErrSlow, wantAt: 130},
		"a byte every 4 s":               {readBy: func(s int64) int64 { return s / 4 }, want: ErrSlow, wantAt: 32},
		"just below the rate":            {readBy: func(s int64) int64 { return 255 * s }, want: ErrSlow, wantAt: 30},
		"at the rate, during a shortage": {readBy: func(s int64) int64 { return 256 * s }, shortage: short, wantAt: never},
		"a slow backend":                 {readBy: trickle, isBackend: true, wantAt: never},
		"a backend's pause":              {readBy: nothing, isBackend: true, want: ErrStalled, wantAt: 100},
		"a client during a shortage":     {readBy: nothing, shortage: short, want: short, wantAt: 5},
		"a backend during a shortage":    {readBy: nothing, isBackend: true, shortage: short, want: short, wantAt: 30},
	} {
		l := &Loop{minRate: 256}
		l.memoryPressure.loop, l.memoryPressure.readKernel = l, func() pressureLevel { return pressureNone }
		var p Progress
		check := p.CheckClient
		if c.isBackend {
			check = p.CheckBackend
		}
		var err error
		at := int64(-1)
		for err == nil && at < never {
			at++
			l.now = time.Duration(at) * time.Second
			err = check(l, c.readBy(at), testLimits{c.shortage})
		}
		if !errors.Is(err, c.want) || at != c.wantAt {
			t.Errorf("%s: got %v after %d s, want %v after %d s", name, err, at, c.want, c.wantAt)
		}
	}
}
