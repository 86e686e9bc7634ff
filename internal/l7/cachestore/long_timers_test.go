package cachestore

import (
	"testing"
	"time"
)

// Leases count 8 ms in 32 bits, which wrap around every 398 days.
func TestALeaseLastsASecondAcrossTheWrapAround(t *testing.T) {
	wrap := time.Unix(0, 53*int64(leaseUnit<<32))
	for renewed := wrap.Add(-2 * LeaseTime); renewed.Before(wrap.Add(LeaseTime)); renewed = renewed.Add(leaseUnit) {
		for age, want := range map[time.Duration]bool{
			0: true, LeaseTime - 3*leaseUnit: true, LeaseTime + 3*leaseUnit: false, 100 * 24 * time.Hour: false,
		} {
			if isValid(leaseAt(renewed), renewed.Add(age)) != want {
				t.Errorf("a lease from %v after the wrap-around is valid at the age of %v: %t", renewed.Sub(wrap), age, !want)
			}
		}
	}
}
