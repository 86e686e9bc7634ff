package verdict

import (
	"fmt"
	"testing"
	"time"
)

func TestAProblemAmongManyRoutesCountsOnlyItsOwn(t *testing.T) {
	var healthy []flow
	for i := range maxNames + 100 {
		healthy = append(healthy, served(fmt.Sprint("site", i), 1))
	}
	s := simulate(t, 1, 1)
	s.run(30*time.Second, healthy...)
	s.run(20*time.Second, append(healthy, answered("zone", 5, 500))...)
	lines, _ := s.status()
	var failed, all int
	if _, err := fmt.Sscanf(fmt.Sprint(lines), "[route zone has errors: %d of %d", &failed, &all); err != nil || failed != all {
		t.Errorf("got %q, %v", lines, err)
	}
}
