package canary

import (
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		gossiptest.Format(decisionsTopic),
		gossiptest.Format(countsTopic),
		golden.JSON[Set]("data-"+canariesFile),
		golden.Stable("states.json", []api.CanaryState{api.CanaryRunning, api.CanaryPaused, api.CanaryPromoted, api.CanaryRolledBack}),
	)
}
