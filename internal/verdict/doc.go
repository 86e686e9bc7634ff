// Package verdict decides from the traffic what `lbctl status` reports. Health checks are not enough for that: a backend can pass
// its check and fail half of its requests, and after a mistyped host lbd itself rejects all of them.
//
// Each node keeps a History of the last hour, and describes it in a Report. Judge adds up the reports of any number of nodes, and
// applies the rules. Fold then joins the symptoms of each fault into one problem. The package does no I/O and reads no clock.
//
// The thresholds are not settings. An operator who needs others writes alerts for the metrics.
package verdict
