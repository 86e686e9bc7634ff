package main

import (
	"testing"
	"time"
)

func TestATargetIsJudgedByTheMedianOfTheRounds(t *testing.T) {
	results := map[string][]cost{
		"relay":   {{calls: 4.3}},
		"lbd":     {{total: 9000, calls: 4.39}, {total: 10_000, calls: 4.39}, {total: 90_000, calls: 4.39}},
		"nginx":   {{total: 12_000}, {total: 12_000}, {total: 120_000}},
		"haproxy": {{total: 9000}, {total: 9000}, {total: 9000}},
	}
	own := typical(results["lbd"])
	for _, c := range []struct {
		name     string
		target   target
		measured string
		held     bool
	}{
		{"a ratio that holds", target{total, "nginx", 1, 0}, "0.75 x nginx", true},
		{"the better peer", target{total, best, 1, 0}, "1.11 x haproxy", false},
		{"calls and a few more", target{calls, "relay", 1, 0.1}, "4.39, relay's 4.30", true},
		{"nothing counted", target{calls, "nginx", 1, 0.1}, "not counted: needs root and perf", false},
		{"a peer that is not there", target{total, "envoy", 1, 0}, "no envoy", false},
	} {
		if measured, _, held := c.target.judge(results, "lbd"); measured != c.measured || held != c.held {
			t.Errorf("%s: %q, held %v, want %q, %v", c.name, measured, held, c.measured, c.held)
		}
	}
	if own.total != 10*time.Microsecond {
		t.Errorf("median of 9, 10 and 90 us: %v", own.total)
	}
}

func TestTheCellsBesideThePeersHaveSpreadsAndTheRatio(t *testing.T) {
	rounds := func(least, median, most time.Duration) []cost {
		return []cost{{total: least * time.Microsecond}, {total: median * time.Microsecond}, {total: most * time.Microsecond}}
	}
	for want, lbd := range map[string][]cost{"**20** (15 to 24)": rounds(15, 20, 24), "20 (15 to 26)": rounds(15, 20, 26)} {
		cells := besidePeers("", map[string][]cost{"lbd": lbd, "nginx": rounds(25, 30, 35), "haproxy": rounds(38, 40, 42)})
		if cells[1] != want || cells[2] != "30 (25 to 35)" || cells[4] != "" || cells[6] != "0.67" || cells[7] != "" {
			t.Errorf("got %q, want %q for lbd", cells, want)
		}
	}
}

func TestLBDIsNoWinnerIfPingoraIsFaster(t *testing.T) {
	rounds := func(least time.Duration) []cost {
		return []cost{{total: least * time.Microsecond}, {total: (least + 1) * time.Microsecond}, {total: (least + 2) * time.Microsecond}}
	}
	cells := besidePeers("", map[string][]cost{"lbd": rounds(20), "nginx": rounds(30), "haproxy": rounds(40), "pingora": rounds(10)})
	if cells[1] != "21 (20 to 22)" || cells[5] != "**11** (10 to 12)" {
		t.Errorf("got %q", cells)
	}
}

func TestAPeakRateComesWithTheUseOfTheCore(t *testing.T) {
	cells := peakRates("", map[string][]cost{"lbd": {{total: 20 * time.Microsecond, rate: 30_000}}})
	if cells[1] != "30.0 (60 %)" || cells[2] != "" {
		t.Errorf("got %q", cells)
	}
}
