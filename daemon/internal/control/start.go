package control

// Descriptors that a new worker process has open.
const (
	FDControl = 3 // the listening control socket
	FDBinary  = 4 // the worker's own binary, kept open for the next supervisor
	FDAccess  = 5 // the access log, if there is one
	FDCache   = 6 // the memory of the cache, if there is one
	FDDisks   = 7 // the first disk of the cache, if there is one
)

// The supervisor sets these variables in a worker's environment.
const (
	CacheVariable = "LBD_WORKER_CACHE"       // set if the cache's memory is open as FDCache
	DisksVariable = "LBD_WORKER_CACHE_DISKS" // one timeout per cache disk; the disks are open from FDDisks onwards
)

// LimitsVariable is the environment variable that gives a worker the descriptor of the shared memory for rate limits.
// All workers share this memory, including those of the next worker set, so that an upgrade neither resets nor doubles
// a limit. It is passed on in the same way as the cache's memory.
const LimitsVariable = "LBD_WORKER_LIMITS"

// SpoolVariable likewise gives a worker the descriptor of its own unlinked file for buffered bodies.
const SpoolVariable = "LBD_WORKER_SPOOL"
