package gossiptest

import (
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

// Format returns the format of a topic's values, for golden.Check.
func Format[T any](topic gossip.Topic[T]) golden.Format {
	return golden.JSON[T]("topic-" + topic.Name + ".json")
}
