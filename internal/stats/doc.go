// Package stats has the measurements that workers and the fast path report: samples of metrics, loads of
// backends, outcomes of canaries, and the records of rejected requests and crashes.
package stats
