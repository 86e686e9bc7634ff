package api

// ProfileRequest selects a profile of the Go runtime in a worker.
type ProfileRequest struct {
	Worker  string `json:"worker,omitempty"`  // such as 1.0; default: the first one that serves
	Kind    string `json:"kind"`              // cpu | heap | allocs | goroutine | block | mutex
	Seconds int    `json:"seconds,omitempty"` // recording time for cpu, block and mutex; at most 300, default 10
}

// ProfileKinds are the values of ProfileRequest.Kind.
var ProfileKinds = []string{"cpu", "heap", "allocs", "goroutine", "block", "mutex"}

// Values of ProfileRequest.Seconds.
const DefaultProfileSeconds, MaxProfileSeconds = 10, 300

// Profile is the input of go tool pprof.
type Profile struct {
	Worker string `json:"worker"`
	Data   []byte `json:"data"`
}
