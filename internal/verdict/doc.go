// Package verdict derives the problems that `lbctl status` reports from the actual traffic, because health checks alone
// are not enough. A backend can pass its check and still fail half of its requests, and a mistyped host name makes lbd
// itself reject all requests.
//
// Each node keeps a History of the last hour, and describes that hour in a Report. Judge adds up the reports of any
// number of nodes, and applies the rules. Fold then joins the symptoms of each fault into one problem. The package does
// no I/O and reads no clock.
//
// The thresholds are not configurable. An operator who needs different thresholds can write alerts on the metrics.
package verdict
