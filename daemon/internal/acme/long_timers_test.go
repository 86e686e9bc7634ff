package acme

import (
	"crypto/x509"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"
)

const day = 24 * time.Hour

// beginsAt fails the test unless is changes from false to true in the second before a time.
func beginsAt(t *testing.T, what string, at time.Time, is func(now time.Time) bool) {
	t.Helper()
	if before, then := is(at.Add(-time.Second)), is(at); before || !then {
		t.Errorf("%s: %t a second earlier, %t on time", what, before, then)
	}
}

func TestACertificateIsRenewedAfterTwoThirdsOfItsLifetime(t *testing.T) {
	m, id, issued := New(Options{Dir: t.TempDir()}), idOf("a"), time.Now()
	leaf := &x509.Certificate{NotBefore: issued, NotAfter: issued.Add(90 * day)}
	if err := m.storage.save(certificateKind+id, 0, leaf.NotAfter, certificate{Directory: "ca", Renew: renewalTime(leaf)}); err != nil {
		t.Fatal(err)
	}
	if early, late := m.due(id, "ca", issued.Add(55*day)), m.due(id, "ca", issued.Add(60*day)); early || !late {
		t.Errorf("due after 55 days: %t, after 60 days: %t", early, late)
	}
}

func TestPausesAfterErrorsGrowToTwelveHours(t *testing.T) {
	now := time.Now()
	for failures, want := range map[int]time.Duration{4: time.Hour, 5: 3 * time.Hour, 6: 12 * time.Hour, 100: 12 * time.Hour} {
		o := order{Next: now.Add(pause(failures))}
		beginsAt(t, fmt.Sprint("the attempt after error ", failures), now.Add(want), func(now time.Time) bool { return !o.waits(now) })
	}
	o := order{Next: now.Add(7 * day)} // the longest Retry-After
	if !o.waits(now) || o.waits(now.Add(-time.Second)) {
		t.Error("an order must wait for a week, but not longer")
	}
}

func TestTheRenewalTimeIsRequestedAgainAfterSixHoursOrAtMostADay(t *testing.T) {
	now := time.Now()
	for want, retry := range map[time.Duration]*time.Time{6 * time.Hour: nil, day: new(now.Add(30 * day))} {
		c := certificate{NotAfter: now.Add(90 * day)}
		c.follow(acme.RenewalInfo{RetryAfter: retry}, now)
		beginsAt(t, fmt.Sprint("the request after ", want), now.Add(want), c.needsCheck)
	}
}

func TestUnusedRecordsAreRemovedAfterTheirTime(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	began := time.Now()
	r.start("")
	r.until("the certificate is issued", func() bool { return r.serving() && r.nodes[0].isIdle() })
	s, records := r.nodes[0].storage, r.nodes[0].storage.List()
	r.kill("")
	var issued certificate
	s.read(records[1].Name, &issued)
	kept := func(at time.Time, used bool) int {
		if _, err := s.maintain(at, func(string) bool { return used }); err != nil {
			t.Fatal(err)
		}
		return len(s.List())
	}
	const slack = 10 * time.Minute
	orderEnds, certificateEnds := began.Add(30*day), issued.NotAfter.Add(7*day)
	if issued.NotAfter.After(orderEnds) {
		orderEnds = issued.NotAfter
	}
	ends := []time.Time{orderEnds, certificateEnds}
	slices.SortFunc(ends, time.Time.Compare)
	got := []int{kept(ends[1].Add(day), true), kept(ends[0].Add(-slack), false), kept(ends[0].Add(slack), false),
		kept(ends[1].Add(-slack), false), kept(ends[1].Add(slack), false)}
	if want := []int{3, 3, 2, 2, 1}; !slices.Equal(got, want) { // the account stays
		t.Errorf("%v records, want %v", got, want)
	}
}

// The ACME server of Caddy 2.11.2 issues certificates for 12 hours, which is as long as the longest pause.
func TestPausesBetweenRenewalsEndBeforeTheCertificateDoes(t *testing.T) {
	for _, life := range []time.Duration{6 * time.Minute, 12 * time.Hour, 90 * 24 * time.Hour} {
		failures := 0
		for left := life / 3; left > -24*time.Hour; {
			failures++
			wait := renewalPause(failures, left)
			if left > minPause && wait >= left || left <= 0 && left > -time.Minute && wait > time.Minute {
				t.Errorf("with %v of %v left, the pause is %v", left, life, wait)
			}
			left -= wait
		}
		if most := 30 + int(life/3/pause(failures)); failures > most {
			t.Errorf("a certificate for %v causes %d attempts, want at most %d", life, failures, most)
		}
	}
}
