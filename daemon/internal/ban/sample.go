package ban

import (
	"maps"
	"net/netip"

	"github.com/cirque-lb/lb/internal/stats"
)

// sampleMinutes is how long a client counts as active.
const sampleMinutes = 10

// A sample holds up to stats.SampleSize random clients for each recent minute. On a small site these are nearly all
// clients.
type sample map[int64]*buckets // keyed by Unix time in minutes

type buckets [stats.SampleSize]sampledClient

type sampledClient struct {
	network netip.Prefix
	rank    uint32 // 0 if the bucket is empty
}

// isUser reports whether the site has served the client.
func (c sampledClient) isUser() bool { return c.rank&stats.ServedRank != 0 }

func (s sample) add(minute int64, c stats.SampledClient, network netip.Prefix) {
	if s[minute] == nil {
		maps.DeleteFunc(s, func(m int64, _ *buckets) bool { return m <= minute-sampleMinutes || m > minute })
		s[minute] = new(buckets)
	}
	if b := &s[minute][c.Bucket()]; c.Rank > b.rank {
		*b = sampledClient{network, c.Rank}
	}
}

// clients returns a sample of the clients that were active in the last n minutes, counting the given minute as the
// latest.
func (s sample) clients(minute, n int64) (all []sampledClient) {
	var merged buckets
	for m, of := range s {
		if m <= minute-n {
			continue
		}
		for i, c := range of {
			if c.rank > merged[i].rank {
				merged[i] = c
			}
		}
	}
	for _, c := range merged {
		if c.rank > 0 {
			all = append(all, c)
		}
	}
	return all
}
