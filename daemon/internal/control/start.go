package control

// Descriptors that a new worker process has open.
const (
	FDControl = 3 // the listening control socket
	FDBinary  = 4 // its binary, which it keeps for the next supervisor
	FDAccess  = 5 // the access log, if there is one
	FDCache   = 6 // the memory of the cache, if there is one
	FDDisks   = 7 // the first disk of the cache, if there is one
)

// Variables in the environment of a worker. They are no arguments, because workers of earlier
// versions reject unknown ones.
const (
	CacheVariable = "LBD_WORKER_CACHE"       // set if the worker has the memory open as FDCache
	DisksVariable = "LBD_WORKER_CACHE_DISKS" // timeouts of the disks, which it has open as FDDisks and so on
)

// LimitsVariable has the descriptor of the memory for limits in the environment of a worker. All
// workers share this memory, also those of the next set, so that an upgrade neither resets nor
// doubles a limit. Supervisor and workers pass it on as they do with that of the cache.
const LimitsVariable = "LBD_WORKER_LIMITS"
