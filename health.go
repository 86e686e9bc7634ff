package lb

// Health is the observed state of a backend. Unknown counts as up, except in pools that select by role.
type Health uint8

// The states of a backend.
const (
	Unknown Health = iota
	Up
	Down
)

func (h Health) String() string { return [...]string{"unknown", "up", "down"}[min(h, Down)] }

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
	}
	return nil
}
