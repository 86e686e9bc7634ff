// Package stats carries measurements from the processes that take them to the one that shows them. Workers and the
// fast path count, but only the supervisor serves /metrics and lbctl, so it collects these plain values from each
// worker and adds them up: samples of metrics, loads of backends, outcomes of canaries, and the records of
// rejected requests and crashes.
package stats
