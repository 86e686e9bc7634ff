package handover

import "testing"

func TestTheBoundOfAGroupGrowsWithFreeMemory(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ limit, used, want int64 }{ // MiB
		{256, 50, 15},
		{256, 300, 8},
		{64, 60, 4},
		{4096, 50, 32},
	} {
		if got := int64(MaxGroupBytes(c.limit<<20, c.used<<20)) >> 20; got != c.want {
			t.Errorf("%d of %d MiB in use: got %d MiB, want %d", c.used, c.limit, got, c.want)
		}
	}
}
