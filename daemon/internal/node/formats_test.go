package node

import (
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		gossiptest.Format(statusTopic),
		gossiptest.Format(neighboursTopic),
		gossiptest.Format(cacheTopic),
		gossiptest.Format(addressesTopic),
		gossiptest.Format(vipsTopic),
		gossiptest.Format(primariesTopic),
		golden.JSON[plan.Primaries]("data-"+primariesFile),
		golden.JSON[registered.List]("data-"+registeredFile),
		golden.JSON[followedFiles]("data-"+followedFile),
		golden.JSON[[]terms.Event]("data-"+eventsCopy),
		golden.JSON[savedVIPHistory]("run-vips.json"),
		golden.JSON[banRequest]("call-"+banTopic+".json"),
		golden.JSON[terms.BackendID]("call-"+checkTopic+".json"),
		golden.JSON[shift]("call-"+shiftTopic+".json"),
		golden.JSON[string]("call-"+knowsCacheTopic+".json"),
		golden.JSON[api.CheckProgress]("reply-"+checkTopic+".json"),
		golden.JSON[pieceRequest]("call-"+pieceTopic+".json"),
		golden.JSON[proposal]("call-"+rehearseTopic+".json"),
		golden.JSON[api.NodeResult]("reply-"+rehearseTopic+".json"),
	)
}
