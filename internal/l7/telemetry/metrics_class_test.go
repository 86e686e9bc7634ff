package telemetry

import (
	"testing"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
)

func TestOnlyAFailedConnectionIsAnError(t *testing.T) {
	for reason, want := range map[lb.Reason]bool{"": false, lb.NoHealthyBackend: true} {
		class := stats.CodeClasses[classOf(&Record{Listener: "db", Pool: "db", Reason: reason})]
		if stats.IsError(class) != want {
			t.Errorf("a connection with the reason %q has the class %s", reason, class)
		}
	}
}
