package health

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	workerstate "github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// Save returns the health of every target as JSON, for Restore after a restart.
func (m *Monitor) Save() []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	values := map[terms.Health][]byte{terms.Up: encode(terms.Up), terms.Down: encode(terms.Down), terms.Busy: encode(terms.Busy)}
	// Build the JSON by hand for speed, because the daemon calls Save very often.
	text := append(make([]byte, 0, 2+26*len(m.targets)), '{')
	for _, pool := range slices.Sorted(maps.Keys(m.byPool)) {
		for _, t := range m.byPool[pool] {
			// Leave out a result from before or during a drain, so that the next process waits for a new one.
			if t.state.health == terms.Unknown || t.state.health == terms.Up && (t.recheck.cause == workerstate.BeforeUse || m.asking[t]) {
				continue
			}
			var hash [8]byte
			binary.BigEndian.PutUint64(hash[:], t.hash)
			text = append(hex.AppendEncode(append(text, '"'), hash[:]), `":`...)
			text = append(append(text, values[t.state.health]...), ',')
		}
	}
	return append(bytes.TrimSuffix(text, []byte(",")), '}')
}

// Restore loads the output of Save, and fails if text is not valid. The targets of the first Update then start with
// their saved health. So a backend that was down before a restart gets no requests after it.
//
// Targets with ByRole need more care, because a failover may have happened since the text was saved. They start as up
// or busy only if the caller sets `recent`, to say that the text is fresh.
func (m *Monitor) Restore(text []byte, recent bool) error {
	saved := map[string]terms.Health{}
	if err := json.Unmarshal(text, &saved); err != nil {
		return fmt.Errorf("read the saved health results: %w", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.saved, m.recent = map[uint64]terms.Health{}, recent
	for text, h := range saved {
		var hash uint64
		if n, _ := fmt.Sscanf(text, "%x", &hash); n == 1 {
			m.saved[hash] = h
		}
	}
	return nil
}

func encode(record any) []byte {
	text, err := json.Marshal(record)
	if err != nil {
		panic(err) // the types of this package can always be encoded
	}
	return text
}
