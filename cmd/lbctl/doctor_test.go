package main

import (
	"errors"
	"testing"

	"github.com/cirque-lb/lb/cmd/lbctl/internal/doctor"
)

func TestDiagnosisSeparatesMissingFeaturesFromFaults(t *testing.T) {
	if err := diagnosis([]doctor.Finding{{Result: "ok"}, {Result: "warn"}}); err != nil {
		t.Errorf("warnings are no failure: %v", err)
	}
	if err := diagnosis([]doctor.Finding{{Result: "fail"}}); err == nil || errors.As(err, &missing{}) {
		t.Errorf("a fault: %v", err)
	}
	if err := diagnosis([]doctor.Finding{{Result: "fail"}, {Result: "fail", Lacks: true}}); !errors.As(err, &missing{}) {
		t.Errorf("a lack: %v", err)
	}
}
