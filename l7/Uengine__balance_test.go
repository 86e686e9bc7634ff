package l7

import (
	"testing"
)

func TestTooManyHandshakesAreAnErrorOfTheProxy(t *testing.T) {
	if e := tlsError(ErrTooManyHandshakes); e.Source != FromProxy || e.Status != 503 {
		t.Errorf("got %+v", e)
	}
}
