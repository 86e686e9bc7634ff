package stats

import "net/netip"

// An Offender is a client that has exceeded a rule of protect.ban.
type Offender struct {
	Address netip.Addr `json:"address"`
	Rule    string     `json:"rule"`
}

// MaxOffenders limits the offenders in one report, which a worker sends about twice a second. Those that do not fit are
// reported after their next offence.
const MaxOffenders = 64

// A BanReport holds what a worker has observed for the rules of protect.ban since its last report.
type BanReport struct {
	Offenders []Offender      `json:"offenders,omitempty"`
	Active    []SampledClient `json:"active,omitempty"` // at most SampleSize
}

// SampleSize is the number of buckets in a sample of the active clients.
const SampleSize = 256

// SiteSamples is the most clients of one IPv6 /48 that a sample holds.
const SiteSamples = 8

// ServedRank is the highest bit of a rank. It is set if the site has served the client, so clients that get only errors
// cannot push the site's users out of the sample.
const ServedRank = 1 << 31

// A SampledClient is a candidate for the random sample of active clients (BanReport.Active). A hash of the client's
// address, called its rank, assigns the client to a bucket. Each bucket keeps only the client with the highest rank. So
// a client does not improve its chance by sending more requests, or by reaching more workers.
type SampledClient struct {
	Address netip.Addr `json:"address"`
	Rank    uint32     `json:"rank"` // a hash of the address, with a secret that the workers of a node share
}

// Bucket returns the index of the bucket for which the client competes.
func (c SampledClient) Bucket() uint32 { return c.Rank % SampleSize }
