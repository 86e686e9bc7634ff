package steering_test

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/steering"
)

// Nodes that received epochs in different orders agree on the current one.
func ExampleEpoch_Compare() {
	epochs := []steering.Epoch{{Counter: 7, Origin: "edge-2"}, {Counter: 8, Origin: "edge-1"}, {Counter: 8, Origin: "edge-3"}}
	current := slices.MaxFunc(epochs, steering.Epoch.Compare)
	fmt.Println(current.Counter, current.Origin)
	// Output: 8 edge-3
}
