package quota

import (
	"testing"
	"time"
)

func TestEventsCountWithinAWindowFromTheFirstOne(t *testing.T) {
	table, err := Private()
	if err != nil {
		t.Fatal(err)
	}
	defer table.Close()
	start := time.Now()
	for _, event := range []struct {
		second  int
		reaches bool
	}{{0, false}, {30, false}, {59, true}, {60, false}, {100, false}, {121, false}, {122, false}, {180, true}} {
		if got := table.Reaches(7, start.Add(time.Duration(event.second)*time.Second), time.Minute, 3); got != event.reaches {
			t.Errorf("second %d: %v", event.second, got)
		}
	}
}
