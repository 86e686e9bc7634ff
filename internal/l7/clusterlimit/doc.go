// Package clusterlimit enforces a limit across the whole cluster. If three nodes each allowed 100 requests per second,
// a client could send 300. So one node owns the count for each key, and the others query it through package peers. If
// the owner does not answer, each node applies its share of the limit.
//
// The proxy creates one Limiter with New and runs Limiter.Run. Limiter.BuildStage turns a filter with such a limit into
// an engine stage. rates.go limits rates, and leases.go limits concurrent requests. Limits for a single node need only
// package quota.
package clusterlimit
