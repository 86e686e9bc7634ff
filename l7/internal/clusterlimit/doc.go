// Package clusterlimit applies rates and limits of concurrent requests to all nodes of a cluster together. It is a stage
// of the engine. Package quota has the counters, and the limits of a single node need no more.
package clusterlimit
