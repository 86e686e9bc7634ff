package config

import (
	"testing"
	"time"
)

func TestADurationMayBeginWithDays(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"7d": 168 * time.Hour, "1d12h": 36 * time.Hour, "1.5d": 36 * time.Hour, "30d": maxDuration, "0d": 0, "90s": 90 * time.Second,
	} {
		if got, problem := parseDuration(text); got != want || problem != nil {
			t.Errorf("%s is %v (%v), want %v", text, got, problem, want)
		}
	}
	for text, outOfRange := range map[string]bool{
		"31d": true, "30d1s": true, "999999d": true, "1d2562047h": true,
		"d": false, "1h2d": false, "1d-1h": false, "1d0": false, "1dd": false, "7days": false, "-1d": false,
	} {
		if got, problem := parseDuration(text); problem == nil || problem.outOfRange != outOfRange {
			t.Errorf("%s is %v (%+v), want a problem with OutOfRange %v", text, got, problem, outOfRange)
		}
	}
}
