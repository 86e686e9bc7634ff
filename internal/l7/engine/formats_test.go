package engine

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	c, b := &config.Sticky{Cookie: "lb", MaxAge: time.Hour}, new(Backend)
	b.Address = "192.0.2.1:80"
	s := newStickySessions(c, []byte("key"), []*Backend{b})
	golden.Check(t,
		golden.Stable("sticky-cookie.json", httpmsg.SessionCookie(c, s.tokens[b], "https", time.Unix(1_800_000_000, 0))),
	)
}
