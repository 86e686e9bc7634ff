package config

import (
	"fmt"
	"testing"
)

func TestTheProtectOfANodeAppliesUntilTheSharedConfigurationHasOne(t *testing.T) {
	file := []byte("log: { level: warn }\nprotect: { block: [192.0.2.0/24], syns_per_second: 5 }\npools: { old: { backends: [] } }\n")
	for objects, want := range map[string]string{
		"pools: { protect: { backends: [] } }":       "[192.0.2.0/24] 5",
		"protect: { block: [203.0.113.0/24] }":       "[203.0.113.0/24] 0",
		`{"protect": {"block": ["203.0.113.0/24"]}}`: "[203.0.113.0/24] 0",
		"protect: {}":         "[] 0",
		string(Objects(file)): "[192.0.2.0/24] 5",
	} {
		supervisor, err := ParseWith(file, []byte(objects), Options{Host: testHost})
		if err != nil {
			t.Fatal(err)
		}
		worker, err := Parse(Join(file, []byte(objects)), Options{Host: testHost})
		if err != nil {
			t.Fatal(err)
		}
		blocks, _ := supervisor.Protect.Blocks()
		if got := fmt.Sprint(blocks, supervisor.Protect.SYNsPerSecond); got != want || Diff(supervisor, worker) != nil {
			t.Errorf("%s: got %s, want %s; for the workers: %v", objects, got, want, Diff(supervisor, worker))
		}
	}
}
