package httpmsg

import (
	"testing"

	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/tlsconn"
)

func TestTooManyHandshakesAreAnErrorOfTheProxy(t *testing.T) {
	if e := TLSError(tlsconn.ErrTooManyHandshakes); e.Source != l7.FromProxy || e.Status != 503 {
		t.Errorf("got %+v", e)
	}
}
