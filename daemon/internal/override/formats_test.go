package override

import (
	"testing"

	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		gossiptest.Format(tableTopic),
		gossiptest.Format(reportTopic),
		golden.JSON[replica]("data-"+savedFile),
		golden.Stable("words.json", []any{drain, disable, weight, absent, listed, discovered}),
	)
}
