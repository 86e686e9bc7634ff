package worker

// Descriptors that a new worker process has open.
const (
	fdControl = 3 // the listening control socket
	fdBinary  = 4 // its program, which it keeps for the next supervisor
	fdAccess  = 5 // the access log, if there is one
	fdCache   = 6 // the memory of the cache, if there is one
	fdDisks   = 7 // the first disk of the cache, if there is one
)

// Variables in the environment of a worker. They are no arguments, because workers of earlier
// versions reject unknown ones.
const (
	cacheVariable = "LBD_WORKER_CACHE"       // set if the worker has the memory open as fdCache
	disksVariable = "LBD_WORKER_CACHE_DISKS" // time-outs of the disks, which it has open as fdDisks and so on
)

// limitsVariable has the descriptor of the memory for limits in the environment of a worker. All
// workers share this memory, also those of the next set, so that an upgrade neither resets nor
// doubles a limit. Supervisor and workers pass it on as they do with that of the cache.
const limitsVariable = "LBD_WORKER_LIMITS"
