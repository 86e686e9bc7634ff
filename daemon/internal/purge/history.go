package purge

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
)

const (
	maxLogs         = 512       // of ended processes; a node that misses more of them misses their purges
	maxHistoryBytes = 128 << 10 // of the purges in all logs
	maxRelayBytes   = 48 << 10  // of JSON; gossip limits a record to 64 KiB
)

// history has the purges that this node has executed, by the ID of their log.
type history map[string]purgeLog

// done returns the number of the last executed purge of a log.
func (h history) done(id string) uint64 {
	l := h[id]
	return l.last()
}

// record notes that the purges of a log are executed up to a number.
func (h history) record(l purgeLog, number uint64) {
	l.Purges = slices.Clone(l.Purges[:number-l.Dropped])
	h[l.ID] = l
}

func (h history) newestFirst() []purgeLog { return slices.SortedFunc(maps.Values(h), byAge) }

func byAge(a, b purgeLog) int { return cmp.Or(cmp.Compare(b.Time, a.Time), cmp.Compare(a.ID, b.ID)) }

// trim enforces the limits. The oldest logs lose their purges first, so a node that lacks them removes all
// responses. A log stays while its author publishes it, or else this node would execute it again.
func (h history) trim(published map[string]bool) {
	size := 0
	for i, l := range h.newestFirst() {
		for _, p := range l.Purges {
			size += sizeOf(p)
		}
		if i >= maxLogs && !published[l.ID] {
			delete(h, l.ID)
		} else if size > maxHistoryBytes {
			h[l.ID] = l.emptied()
		}
	}
}

// forgot reports whether trim may have removed a log.
func (h history) forgot(l purgeLog) bool {
	if _, has := h[l.ID]; has || len(h) < maxLogs {
		return false
	}
	return byAge(l, h.newestFirst()[maxLogs-1]) > 0
}

// relay returns the logs that this node must publish: a live node lacks them, no live author publishes
// them, and no node with a lower name has them. The rest follows when the newest ones are executed.
func (h history) relay(self string, live map[string]purgeReport, offered map[string]bool) (logs []purgeLog) {
	size := 0
	for _, l := range h.newestFirst() {
		lacks, first := false, true
		for name, r := range live {
			has := r.Logs[l.ID] >= l.last()
			lacks = lacks || !has
			first = first && !(has && name < self)
		}
		if !lacks || !first || offered[l.ID] {
			continue
		}
		if l.encodedSize() > maxRelayBytes {
			l = l.emptied()
		}
		size += l.encodedSize() + 1
		if size > maxRelayBytes+1 {
			break
		}
		logs = append(logs, l)
	}
	return logs
}

func (l *purgeLog) encodedSize() int {
	text, _ := json.Marshal(l) // strings and numbers always encode
	return len(text)
}

// emptied returns the log with its numbers, but without its purges.
func (l *purgeLog) emptied() purgeLog { return purgeLog{ID: l.ID, Time: l.Time, Dropped: l.last()} }
