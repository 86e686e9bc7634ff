package ban

import (
	"testing"

	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		gossiptest.Format(recentTopic),
		gossiptest.Format(tableTopic),
		golden.JSON[[]entry]("data-"+savedFile),
		golden.Stable("kinds.json", map[string]kind{"manual": manual, "automatic": automatic, "dry run": dryRun}),
	)
}
