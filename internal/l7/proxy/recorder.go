package proxy

import (
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/stats"
)

// RecorderSize returns the size of Options.Flight in bytes.
func RecorderSize(threads int) int { return telemetry.RecorderSize(threads) }

// ReadRecorder reads a flight recorder after its process has ended. It returns the last requests from all threads,
// newest first, and the sums of their counters. The result is empty if mem does not hold a recorder.
func ReadRecorder(mem []byte) stats.Recording { return telemetry.ReadRecorder(mem) }
