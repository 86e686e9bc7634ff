package health

import (
	"strings"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// A backend can ask to be drained, with a status that its check lists in `drain`. Such a probe passes, because the backend
// must go on serving its sessions. The Monitor only reports the request; the node decides whether to follow it.

// asksToDrain ends the detail of such a probe.
const asksToDrain = ", which asks for a drain"

// AskingToDrain returns the backends that ask to be drained, in no particular order.
func (m *Monitor) AskingToDrain() (all []terms.BackendID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for t := range m.asking {
		all = append(all, t.ID)
	}
	return all
}

// updateAsking follows a probe. One response is enough to begin or end the request, because the backend chose it. A
// request also ends when the backend is down, so that one that never returns is reported. The caller holds mu.
func (m *Monitor) updateAsking(t *target, r api.CheckResult) {
	asks := m.asking[t]
	if r.OK {
		asks = strings.HasSuffix(r.Detail, asksToDrain)
	} else if t.state.health == terms.Down {
		asks = false
	}
	if asks == m.asking[t] {
		return
	}
	if asks {
		m.asking[t] = true
	} else {
		delete(m.asking, t)
	}
	m.rechecksChanged()
}
