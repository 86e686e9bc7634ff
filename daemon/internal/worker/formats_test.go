package worker

import (
	"testing"

	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		golden.JSON[batch]("batch.json"),
		golden.JSON[batchReply]("batch-reply.json"),
	)
}
