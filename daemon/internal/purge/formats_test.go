package purge

import (
	"testing"

	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		gossiptest.Format(logTopic),
		gossiptest.Format(relayTopic),
		gossiptest.Format(reportTopic),
		golden.JSON[savedPurges]("data-"+purgesFile),
	)
}
