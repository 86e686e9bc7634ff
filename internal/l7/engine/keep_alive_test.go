package engine

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
)

func TestAnnouncedIdleTimeoutsAreRespected(t *testing.T) {
	limits := &config.PoolLimits{IdleTimeout: time.Minute, MaxAge: time.Hour}
	for _, c := range []struct {
		announced int
		most      time.Duration
	}{{1, time.Second / 2}, {2, time.Second}, {5, 4 * time.Second}, {75, time.Minute}, {0, time.Minute}} {
		conn := &ClientH1{Endpoint: new(Endpoint), Limits: limits, MaxAge: time.Hour, requestCount: 1}
		conn.noteKeepAlive(&h1.Response{IdleTimeout: c.announced})
		conn.noteKeepAlive(&h1.Response{}) // Apache announces its limits only once
		if got := conn.expiry(); got != c.most {
			t.Errorf("timeout=%d: expires after %v, want %v", c.announced, got, c.most)
		}
		if taken := conn.isUsable(connectionScope{}, c.most+time.Millisecond); taken != (c.most == time.Minute) {
			t.Errorf("timeout=%d: taken after %v: %v", c.announced, c.most, taken)
		}
	}
}
