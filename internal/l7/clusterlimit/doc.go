// Package clusterlimit makes a limit count for the whole cluster. If three nodes each allowed 100 requests per
// second, a client could send 300. So one node owns the count of each key, and the others query it through package
// peers. Without the owner, each node uses its share of the limit.
//
// The proxy creates one Limiter with New and runs Limiter.Run. Limiter.BuildStage turns a filter with such a limit
// into a stage of the engine. rates.go has rates, and leases.go concurrent requests. The limits of a single node need
// only package quota.
package clusterlimit
