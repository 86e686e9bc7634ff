package gossip

import "testing"

func TestAllTopicsFitIntoTheRecordsOfAMember(t *testing.T) {
	used := map[string]bool{}
	for _, s := range declared {
		for i := range s.records() {
			if used[s.Record(i)] {
				t.Errorf("two topics use the record %s", s.Record(i))
			}
			used[s.Record(i)] = true
		}
	}
	if len(used) > MaxRecords {
		t.Errorf("the topics need %d records, a member has %d", len(used), MaxRecords)
	}
}
