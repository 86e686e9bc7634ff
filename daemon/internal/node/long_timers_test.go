package node

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

func TestACertificateFromAFileHasANoteWhenItsRenewalIsOverdueAndThenAProblem(t *testing.T) {
	const day = 24 * time.Hour
	end := time.Now()
	for lifetime, late := range map[time.Duration]time.Duration{day: 4 * time.Hour, 6 * day: day, 90 * day: 14 * day, 398 * day: 14 * day} {
		pairs := []api.Certificate{{Names: []string{"a.example"}, NotBefore: end.Add(-lifetime), NotAfter: end}}
		critical := min(lifetime/20, day)
		for left, want := range map[time.Duration][2]int{late: {0, 0}, late - time.Second: {0, 1},
			critical: {0, 1}, critical - time.Second: {1, 0}, 0: {1, 0}, -time.Second: {1, 0}} {
			if problems, notes := expiryWarnings(running{certs: pairs}, end.Add(-left)); [2]int{len(problems), len(notes)} != want {
				t.Errorf("%s before the end of %s: %v, %v", left, lifetime, problems, notes)
			}
		}
	}
}

func TestTheLongestTrialEndsAfterADay(t *testing.T) {
	const day = 24 * time.Hour
	now, e := time.Now(), edit{kind: applyEdit}
	e.Confirm = day
	trial, err := e.newTrial(running{}, now)
	if err != nil || trialOver(trial, now.Add(day-time.Second)) || !trialOver(trial, now.Add(day)) {
		t.Errorf("got %+v, %v", trial, err)
	}
	e.Confirm++
	if _, err := e.newTrial(running{}, now); err == nil {
		t.Error("a longer trial is accepted")
	}
}
