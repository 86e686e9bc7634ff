package balance

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// testOutliers is an Outliers with the set of its failing backends.
type testOutliers struct {
	Outliers
	failing map[string]bool
}

func newTestOutliers(maxEjected float64, names ...string) *testOutliers {
	c := &testOutliers{failing: map[string]bool{}}
	c.Configure(Policy{Interval: 10 * time.Second, FirstEjection: 30 * time.Second, MaxEjected: maxEjected}, names)
	return c
}

// at runs an update at a second and describes its result.
func (c *testOutliers) at(second int) string {
	ejected, restored := c.Update(epoch.Add(time.Duration(second)*time.Second), func(name string) bool { return c.failing[name] })
	next := "-"
	if !c.NextUpdate().IsZero() {
		next = fmt.Sprint(c.NextUpdate().Sub(epoch).Seconds())
	}
	return fmt.Sprintf("ejected %s, restored %s, next %s", strings.Join(ejected, ""), strings.Join(restored, ""), next)
}

func TestOutliers(t *testing.T) {
	type step struct {
		second  int
		failing string
		want    string
	}
	for _, c := range []struct {
		name       string
		maxEjected float64
		names      string
		steps      []step
	}{
		{"a failing backend is ejected for a time", 0.5, "abcd", []step{
			{0, "", "ejected , restored , next -"},
			{1, "b", "ejected b, restored , next 31"},
			{30, "", "ejected , restored , next 31"},
			{31, "b", "ejected , restored b, next 41"}, // its failures are older than the ejection
			{41, "", "ejected , restored , next -"},
		}},
		{"each ejection is longer than the last, each interval without one reduces the count", 0.5, "abcd", []step{
			{0, "a", "ejected a, restored , next 30"},
			{30, "", "ejected , restored a, next 40"},
			{35, "a", "ejected a, restored , next 95"},
			{95, "", "ejected , restored a, next 105"},
			{96, "a", "ejected a, restored , next 186"},
			{186, "", "ejected , restored a, next 196"},
			{196, "", "ejected , restored , next 206"},
			{206, "", "ejected , restored , next 216"},
			{216, "", "ejected , restored , next -"},
			{217, "a", "ejected a, restored , next 247"},
		}},
		{"only a share of the backends is ejected", 0.5, "abcd", []step{
			{0, "abcd", "ejected ab, restored , next 10"},
			{10, "abcd", "ejected , restored , next 20"},
			{30, "abcd", "ejected cd, restored ab, next 40"},
		}},
		{"one of several backends can always be ejected", 0.1, "abc", []step{{0, "ac", "ejected a, restored , next 10"}}},
		{"a share of 0 allows no ejection", 0, "abc", []step{{0, "ac", "ejected , restored , next 10"}}},
		{"the only backend is not ejected", 0.99, "a", []step{{0, "a", "ejected , restored , next 10"}}},
		{"a share of 1 allows to eject the only backend", 1, "a", []step{{0, "a", "ejected a, restored , next 30"}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			o := newTestOutliers(c.maxEjected, strings.Split(c.names, "")...)
			for _, s := range c.steps {
				clear(o.failing)
				for _, name := range strings.Split(s.failing, "") {
					o.failing[name] = true
				}
				if got := o.at(s.second); got != s.want {
					t.Fatalf("at %d: got %q, want %q", s.second, got, s.want)
				}
			}
		})
	}
}

func TestEjectionsSurviveAChangeOfThePool(t *testing.T) {
	c := newTestOutliers(0.5, "a", "b", "c", "d")
	c.failing["a"], c.failing["b"] = true, true
	c.at(0)
	c.Configure(c.policy, []string{"b", "c", "d", "e"})
	if got := c.Ejected(); len(got) != 1 || got[0] != (Ejection{"b", epoch, epoch.Add(30 * time.Second), 1}) {
		t.Errorf("got %v", got)
	}
}

// With random failures the number and the length of ejections stay within the policy, and
// the next update is never due too late.
func TestEjectionsAreBounded(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := strings.Split("abcdefghijklmnop"[:rapid.IntRange(1, 16).Draw(t, "backends")], "")
		c := newTestOutliers(rapid.Float64Range(0, 1).Draw(t, "most"), names...)
		now := 0
		for range 40 {
			now += rapid.IntRange(0, 60).Draw(t, "after")
			for _, name := range names {
				c.failing[name] = rapid.Bool().Draw(t, "fails")
			}
			before := c.Ejected()
			c.at(now)
			after := c.Ejected()
			if len(after) > 0 && (len(names) == 1 && c.policy.MaxEjected < 1 || len(after) > max(1, int(c.policy.MaxEjected*float64(len(names))+1e-9))) {
				t.Fatalf("%d of %d are ejected", len(after), len(names))
			}
			at := epoch.Add(time.Duration(now) * time.Second)
			for _, e := range after {
				if e.Until.Sub(e.Since) > maxEjectionFactor*c.policy.FirstEjection || !e.Until.After(at) {
					t.Fatalf("%v at %v", e, at)
				}
				if c.NextUpdate().After(e.Until) {
					t.Fatalf("the next update is due at %v, after the end of %v", c.NextUpdate(), e)
				}
			}
			for _, e := range before {
				if at.Before(e.Until) && !slices.ContainsFunc(after, func(o Ejection) bool { return o == e }) {
					t.Fatalf("%v has ended at %v", e, at)
				}
			}
			if !c.NextUpdate().IsZero() && !c.NextUpdate().After(at) {
				t.Fatalf("at %v the next update is due at %v", at, c.NextUpdate())
			}
		}
	})
}

func TestSlowStartShare(t *testing.T) {
	for _, c := range []struct {
		age  time.Duration
		want float64
	}{{0, 0.1}, {2 * time.Second, 0.1}, {15 * time.Second, 0.5}, {27 * time.Second, 0.9}, {30 * time.Second, 1}, {time.Hour, 1}} {
		if got := SlowStartShare(c.age, 30*time.Second); got != c.want {
			t.Errorf("after %v: %v, want %v", c.age, got, c.want)
		}
	}
	if SlowStartShare(0, 0) != 1 {
		t.Error("without a window the share is less than 1")
	}
}
