package peers

import (
	"testing"
	"time"
)

func TestANodeIsDownOnlyWhileItsFailuresLastWithoutAConfirmation(t *testing.T) {
	var d Delivery
	for _, step := range []struct {
		what   string
		cursor uint64
		at     time.Duration
		down   bool
	}{
		{"the first failure", 0, time.Second, false},
		{"that of another thread", 0, time.Second, false},
		{"a retry", 0, 1499 * time.Millisecond, false},
		{"a later retry", 0, 1500 * time.Millisecond, true},
		{"a failure after another process has got a confirmation", 1, time.Hour, false},
	} {
		d.Failed(step.cursor, step.at)
		if down := d.IsDown(step.cursor); down != step.down || d.IsDown(step.cursor+1) {
			t.Errorf("%s: down: %t, want %t; after a confirmation: %t", step.what, down, step.down, d.IsDown(step.cursor+1))
		}
	}
}
