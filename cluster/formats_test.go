package cluster

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	c := &Cluster{options: Options{Name: "edge", Keys: golden.Must(ParseKeys([]byte(strings.Repeat("01", 32))))}}
	call := callMessage{callHead{From: "a", ID: 1, Topic: "topic"}, []byte("body")}
	golden.Check(t,
		gossiptest.Format(keysTopic),
		golden.JSON[saved]("run-epochs.json"),
		golden.JSON[savedIdentity]("data-identity.json"),
		golden.JSON[signedMetadata]("metadata.json"),
		golden.JSON[[]departure]("departures.json"),
		golden.JSON[callHead]("call.json"),
		golden.Stable("messages.json", map[string]any{
			"oldest version": oldestVersion, "challenge": string(kindChallenge), "departures": string(kindDepartures),
			"call": string(call.encode(kindCall)), "reply": string(call.encode(kindReply)),
		}),
		golden.Stable("derived-keys.json", map[string]any{
			"name": c.Keys()[0].Name(), "seed": c.options.seed(), "tags": c.Tags(), "cache": c.CacheSecrets(),
			"certificates": c.CertificateSecrets(), "files": c.FileSecrets(), "store": c.StoreSecrets(),
			"tickets": c.Keys()[0].TicketSecret(),
		}),
	)
}
