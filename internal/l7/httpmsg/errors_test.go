package httpmsg

import (
	"testing"

	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/l7"
)

func TestTooManyHandshakesAreAnErrorOfTheProxy(t *testing.T) {
	if e := TLSError(tlsconn.ErrTooManyHandshakes); e.Source != l7.FromProxy || e.Status != 503 {
		t.Errorf("got %+v", e)
	}
}
