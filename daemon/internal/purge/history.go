package purge

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
)

const (
	// maxLogs limits how many purge logs of exited processes are kept. A node that misses more logs than this loses
	// their purges.
	maxLogs         = 512
	maxHistoryBytes = 128 << 10 // total size of the purges in all logs
	maxRelayBytes   = 48 << 10  // size of the relayed logs as JSON; gossip limits a record to 64 KiB
)

// history holds the purges that this node has executed, keyed by log ID.
type history map[string]purgeLog

// done returns the number of the last executed purge of a log.
func (h history) done(id string) uint64 {
	l := h[id]
	return l.last()
}

// record notes that this node has executed the purges in l, up to and including the given number.
func (h history) record(l purgeLog, number uint64) {
	l.Purges = slices.Clone(l.Purges[:number-l.Dropped])
	h[l.ID] = l
}

func (h history) newestFirst() []purgeLog { return slices.SortedFunc(maps.Values(h), byAge) }

func byAge(a, b purgeLog) int { return cmp.Or(cmp.Compare(b.Time, a.Time), cmp.Compare(a.ID, b.ID)) }

// trim enforces two limits on the history:
//   - Beyond maxHistoryBytes, it empties the oldest logs. A node that still needs their purges will have to clear its
//     whole cache.
//   - Beyond maxLogs, it deletes the oldest logs. It spares any log that is still published, because this node would
//     otherwise take that log for a new one and execute it again.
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

// relay returns the logs that this node must publish on behalf of their authors. It relays a log if some live node is
// missing it and its author no longer publishes it. If several nodes have the log, only the one whose name sorts first
// relays it. If the logs do not all fit in one record, the newest go first, and the rest follow once those have been
// executed.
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

// emptied returns a copy of the log in which all purges are dropped. The copy keeps the number of the last purge.
func (l *purgeLog) emptied() purgeLog { return purgeLog{ID: l.ID, Time: l.Time, Dropped: l.last()} }
