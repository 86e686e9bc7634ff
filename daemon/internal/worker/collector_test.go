package worker

import (
	"testing"
)

func TestOnlySmallHeapsGetMoreRoomForGarbage(t *testing.T) {
	t.Parallel()
	for live, want := range map[uint64]int{0: 800, 3 << 20: 800, 15 << 20: 200, 63 << 20: 50, 4 << 30: 0} {
		if got := garbagePercent(live); got != want {
			t.Errorf("%d bytes: got %d %%, want %d %%", live, got, want)
		}
	}
}
