package lb_test

import (
	"testing"

	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		golden.Stable("reasons.json", golden.Matches(`Reason += "(.+?)"`, "reason.go", "internal/terms/reason.go")),
		golden.Stable("events.json",
			golden.Matches(`Kind: +"([a-z_-]+\.[a-z_.-]+)"`, "*/*.go", "*/*/*.go", "internal/announce/*/*.go", "daemon/internal/*/*.go")),
		golden.Stable("config-codes.json", golden.Matches(`(Code\w+ += "LB\d+")`, "internal/config/codes.go")),
		golden.Stable("health.json", []terms.Health{terms.Unknown, terms.Up, terms.Down, terms.Busy}),
	)
}
