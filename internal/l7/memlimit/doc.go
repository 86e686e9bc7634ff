// Package memlimit keeps a worker from being killed for lack of memory, which would end the connections of all
// clients. It compares the memory of the process with limits.memory, and finds the clients that hold most of it, so
// that these are rejected first.
//
// Package server periodically calls Watcher.Read and NextLevel. A request only checks the result:
//
//	if w.Level.Load() >= memlimit.Exceeded && w.Rejects(client) {
//		// respond with 503
//	}
package memlimit
