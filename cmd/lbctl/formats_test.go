package main

import (
	"testing"

	"github.com/cirque-lb/lb/internal/manual"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	outputs := map[string]any{} // package admin has the others
	for name, output := range ownOutputs {
		outputs[name] = golden.ExampleOf(output)
	}
	golden.Check(t,
		golden.Stable("commands.json", manual.Flags((&ctl{}).root())),
		golden.Stable("outputs.json", outputs),
		golden.Stable("exit-codes.json", []int{exitOK, exitError, exitUsage, exitRejected, exitTimeout, exitConflict, exitMissing,
			exitUnreachable, exitDegraded, exitNoQuorum, exitDiffers}),
	)
}
