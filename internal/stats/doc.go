// Package stats defines the measurements that are passed between processes. Workers and the fast path do the counting,
// but only the supervisor serves /metrics and lbctl. So the supervisor collects these plain values from each worker and
// adds them up. They include metric samples, backend loads, canary outcomes, and records of rejected requests and
// crashes.
package stats
