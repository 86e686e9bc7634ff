package telemetry

import (
	"testing"

	"github.com/cirque-lb/lb"
)

func TestARequestThatADrainAbortsIsNoFailure(t *testing.T) {
	for _, o := range []Record{{Status: 502}, {Status: 200, GRPCStatus: "14"}} {
		o.Reason = lb.BackendDisabled
		if cause, failed := o.Cause(); failed {
			t.Errorf("%+v counts as a failure", cause)
		}
	}
}
