package readiness

import (
	"testing"

	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		gossiptest.Format(reportTopic),
		golden.Stable("checks.json", golden.Matches(`Check += (".+?")`, "decide.go")),
	)
}
