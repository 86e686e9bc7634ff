package l4

import "testing"

func TestAFewLostHeartbeatsCauseNoBurstOfLargePackets(t *testing.T) {
	s := pathSize{full: 1600}
	for lost := range 4 {
		if sizes := s.next(true); len(sizes) != 1 {
			t.Errorf("after %d losses, the node sends %v", lost, sizes)
		}
	}
}
