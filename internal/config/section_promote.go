package config

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Promote moves the requests of a split from the stable pool to the canary in steps.
type Promote struct {
	// Pool in the split that runs the new release. Default: the one with the lower weight.
	Canary string `yaml:"canary"`
	// Name of the release that the canary runs. Changing it restarts the steps. If no name is set, the steps restart
	// when the canary's `backends` or `discover` changes.
	Release string `yaml:"release" range:"0..256"`
	// Shares of the requests that the canary gets, step by step, on its way to 100%. The canary's weight in `split`
	// sets its initial share. Only the steps above that share apply. For example, a canary that starts at 20% skips a
	// step of 10%.
	Steps []Share `yaml:"steps" default:"10%,25%,50%" range:"0..100"`
	// Minimum duration of a step.
	After time.Duration `yaml:"after" default:"10m" range:"1s..720h"`
	// Minimum number of requests to each pool in a step, on all nodes together.
	Requests int `yaml:"requests" default:"1000" range:"1..1000000000"`
	// Percentage points by which the canary's share of failed requests may exceed the stable pool's. For example, with
	// `+1%`, the canary may fail 3% of its requests if the stable pool fails 2%.
	Errors Share `yaml:"errors" default:"+1%"`
	// Factor by which the canary's latency may exceed the stable pool's. It applies to both the median and the 95th
	// percentile of the time until the response headers arrive.
	Latency Factor `yaml:"latency" default:"1.2x" range:"1x..1000x"`

	Stable string `yaml:"-"` // the other pool of the split
	First  Share  `yaml:"-"` // the canary's initial share, from the weights in the split
	ID     string `yaml:"-"` // digest of both pool names and the release
}

// maxCanaries limits the number of canary pools, so that the request statistics of all of them fit into one gossip
// record.
const maxCanaries = 16

// Canaries returns the settings of each canary once, in the order of the routes.
func (c *Config) Canaries() []*Promote {
	var all []*Promote
	for _, r := range c.Routes {
		if p := r.Promote; p != nil && !slices.ContainsFunc(all, func(o *Promote) bool { return o.ID == p.ID }) {
			all = append(all, p)
		}
	}
	return all
}

// canaries checks `promote` in all routes, and fills in its derived fields. Routes with the same canary pool shift
// their traffic together, so they need the same settings.
func (v *validator) canaries() {
	first := map[string]*Route{}
	for _, r := range v.config.Routes {
		p := r.Promote
		if p == nil || !v.canaryPools(r) {
			continue
		}
		for i, step := range p.Steps {
			if i > 0 && step <= p.Steps[i-1] {
				v.errorf(&p.Steps[i], CodePromote, "list the steps in ascending order", "the step %s follows %s", step, p.Steps[i-1])
			}
		}
		p.ID = p.digest(v.poolOf[p.Canary])
		switch other := first[p.Canary]; {
		case other == nil && len(first) == maxCanaries:
			v.errorf(&r.Promote, CodePromote, "remove promote from routes whose release is complete",
				"at most %d pools can be canaries", maxCanaries)
		case other == nil:
			first[p.Canary] = r
		case !reflect.DeepEqual(other.Promote, p):
			v.errorf(&r.Promote, CodePromote, "give both routes the same split and promote",
				"the route in line %s has the canary %q with other settings", LineIn(other.File, other.Line), p.Canary)
		}
	}
}

// canaryPools decides which pool of a split is the canary and which is stable. It returns false if that cannot be
// decided.
func (v *validator) canaryPools(r *Route) bool {
	if len(r.Split) != 2 {
		v.errorf(&r.Promote, CodePromote, "such as split: { stable: 95, canary: 5 }", "promote needs a split of two pools")
		return false
	}
	p, stable, canary := r.Promote, r.Split[0], r.Split[1]
	if p.Canary == stable.Pool || p.Canary == "" && stable.Weight < canary.Weight {
		stable, canary = canary, stable
	}
	switch {
	case p.Canary != "" && p.Canary != canary.Pool:
		v.errorf(&p.Canary, CodePromote, "write "+stable.Pool+" or "+canary.Pool, "the split has no pool %q", p.Canary)
	case stable.Weight == 0 || canary.Weight == 0:
		v.errorf(&r.Promote, CodePromote, "give both pools a weight, or remove promote", "a pool with weight 0 gets no requests to compare")
	case p.Canary == "" && stable.Weight == canary.Weight:
		v.errorf(&r.Promote, CodePromote, "name it, such as canary: "+
			canary.Pool, "the weights are equal, so either pool can be the canary")
	default:
		p.Canary, p.Stable, p.First = canary.Pool, stable.Pool, Share(canary.Weight)/Share(canary.Weight+stable.Weight)
		return v.poolOf[p.Canary] != nil
	}
	return false
}

// digest identifies a release. Nodes save the digest, so later versions of lbd must compute the same value.
func (p *Promote) digest(canary *Pool) string {
	release := []string{p.Release}
	if p.Release == "" {
		for _, b := range canary.Backends {
			release = append(release, b.Address)
		}
		if canary.Discover != nil {
			d := *canary.Discover // leave out how the source is reached, which may differ between nodes
			d.Servers, d.URL, d.TokenFile, d.CA, d.Cert, d.Key = nil, nil, "", "", "", ""
			release = append(release, d.String())
		}
		slices.Sort(release)
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", p.Stable, p.Canary, release))
	return hex.EncodeToString(sum[:8])
}

// Factor is a multiplier, written as 1.2x.
type Factor float64

func (f Factor) String() string { return strconv.FormatFloat(float64(f), 'f', -1, 64) + "x" }

// MarshalText writes "1.2x".
func (f Factor) MarshalText() ([]byte, error) { return []byte(f.String()), nil }

// UnmarshalText reads "1.2x".
func (f *Factor) UnmarshalText(text []byte) error {
	digits, ok := strings.CutSuffix(string(text), "x")
	n, err := strconv.ParseFloat(digits, 64)
	if !ok || err != nil || math.IsNaN(n) {
		return fmt.Errorf("%q is not a factor such as 1.2x", text)
	}
	*f = Factor(n)
	return nil
}
