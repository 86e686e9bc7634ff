package main

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// parse reads operations of the form "CALL RETURN KIND BACKENDS MATCH OUTCOME GENERATION", after a read of the backend
// a in generation 1. Each letter is a backend; the last one of a write is its address.
func parse(t *testing.T, text string) (all []operation) {
	for line := range strings.SplitSeq("0 1 read a 0 done 1; "+text, ";") {
		var op operation
		var backends string
		_, err := fmt.Sscan(line, (*int64)(&op.Call), (*int64)(&op.Return), &op.Kind, &backends, &op.Match, &op.Outcome, &op.Generation)
		if err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		op.Backends = strings.Split(backends, "")
		if op.Kind != read {
			op.Address, op.Changed = backends[len(backends)-1:], op.Generation != 0
		}
		all = append(all, op)
	}
	return all
}

func TestTheCheckAcceptsOnlyLinearizableHistories(t *testing.T) {
	for name, c := range map[string]struct {
		history      string
		linearizable bool
		lost         int
	}{
		"concurrent additions":     {"2 5 add b 0 done 3; 3 4 add c 0 done 2; 6 7 read abc 0 done 3", true, 0},
		"the last writer wins":     {"2 5 add b 0 done 3; 3 4 add c 0 done 2; 6 7 read ab 0 done 3", false, 1},
		"a read during a write":    {"2 5 add b 0 done 2; 3 4 read a 0 done 1", true, 0},
		"an outdated read":         {"2 3 add b 0 done 2; 4 5 read a 0 done 1", false, 1},
		"a removed backend":        {"2 3 add b 0 done 2; 4 5 remove b 0 done 3; 6 7 remove b 0 done 0; 8 9 read a 0 done 3", true, 0},
		"it returns":               {"2 3 add b 0 done 2; 4 5 remove b 0 done 3; 6 7 read ab 0 done 4", false, 1},
		"one winner":               {"2 5 replace ab 1 done 2; 3 4 add c 1 mismatch 0", true, 0},
		"two winners":              {"2 5 add b 1 done 2; 3 4 add c 1 done 3", false, 0},
		"no winner":                {"2 3 add b 1 mismatch 0; 4 5 add c 0 done 2", false, 0},
		"one generation twice":     {"2 5 add b 0 done 2; 3 4 add c 0 done 2", false, 0},
		"an unknown write is late": {"2 3 add b 0 unknown 0; 4 5 read a 0 done 1; 6 7 read ab 0 done 2", true, 0},
		"it has no effect":         {"2 3 remove a 0 unknown 0; 4 5 add b 0 done 2; 6 7 read ab 0 done 2", true, 0},
		"it is undone":             {"2 3 add b 0 unknown 0; 4 5 read ab 0 done 2; 6 7 read a 0 done 3", false, 0},
		"a rejected write appears": {"2 3 add b 0 rejected 0; 4 5 read ab 0 done 2", false, 0},
		"a recovery":               {"2 3 read a 0 done 9; 4 5 add b 9 done 10", true, 0},
		"a generation goes back":   {"2 3 read a 0 done 9; 4 5 add b 0 done 2", false, 0},
	} {
		all := parse(t, c.history)
		if r, lost := check(all), lostWrites(all); r.linearizable() != c.linearizable || len(lost) != c.lost {
			t.Errorf("%s: %s with %d lost writes, want %v and %d", name, r, len(lost), c.linearizable, c.lost)
		}
	}
}

func TestManyUnknownWritesDoNotStopTheCheck(t *testing.T) {
	all := parse(t, "2 3 read a 0 done 1")
	for i := range uint64(300) {
		at, address := time.Duration(10+10*i), fmt.Sprint("b", i)
		all = append(all,
			operation{Call: at, Return: at + 1, Kind: add, Address: address, Outcome: done, Generation: 2 + 2*i, Changed: true},
			operation{Call: at + 2, Return: at + 3, Kind: read, Backends: []string{"a", address}, Outcome: done, Generation: 2 + 2*i},
			operation{Call: at + 2, Return: at + 3, Kind: remove, Address: address, Outcome: unknown},
			operation{Call: at + 4, Return: at + 5, Kind: remove, Address: address, Outcome: unknown},
			operation{Call: at + 6, Return: at + 7, Kind: read, Backends: []string{"a"}, Outcome: done, Generation: 3 + 2*i})
	}
	if r := check(all); !r.linearizable() {
		t.Errorf("%s: %v", r, r.stuck)
	}
	all[len(all)-1].Backends = nil
	if r := check(all); r.String() != "not linearizable" || len(r.stuck) != 1 || r.stuck[0].Call != all[len(all)-1].Call {
		t.Errorf("with a wrong last read: %s: %v", r, r.stuck)
	}
}
