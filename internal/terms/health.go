package terms

// Health is the observed state of a backend. The backends of a pool without a check stay Unknown.
type Health uint8

// The states of a backend.
const (
	Unknown Health = iota // the check has no result yet
	Up
	Down // dead, broken or in the wrong role
	Busy // alive, but too slow or too full to pass the check
)

// Fails reports whether the backend is down or busy.
func (h Health) Fails() bool { return h == Down || h == Busy }

func (h Health) String() string { return [...]string{"unknown", "up", "down", "busy"}[min(h, Busy)] }

// MarshalText writes the state's name.
func (h Health) MarshalText() ([]byte, error) { return []byte(h.String()), nil }

// UnmarshalText reads a state's name; anything unknown is Unknown.
func (h *Health) UnmarshalText(b []byte) error {
	*h = Unknown
	switch string(b) {
	case "up":
		*h = Up
	case "down":
		*h = Down
	case "busy":
		*h = Busy
	}
	return nil
}
