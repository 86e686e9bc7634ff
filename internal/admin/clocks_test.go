package admin

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"testing"
	"time"
)

func TestTheClockThatDiffersFromTheOthersIsNamed(t *testing.T) {
	const s = time.Second
	for want, others := range map[string][]clockOffset{
		"": {{"slow", -4 * s, 0}, {"near", s, s}, {}},
		"clock of c is 9s ahead of the clock of b": {{"b", s, s}, {"c", 10 * s, 10 * s}},
		"clock of a is 1m0s behind the clock of b": {{"b", 60 * s, 60 * s}, {"c", 61 * s, 61 * s}},
	} {
		got := ""
		for _, p := range clockProblems("a", others) {
			got += string(p.Subject) + " " + p.Text
		}
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestTheStatusOfAClusterComparesTheClocks(t *testing.T) {
	m, c, _ := startMembers(t)
	m.handlers["c"] = func([]byte) ([]byte, error) {
		var packed bytes.Buffer
		z := gzip.NewWriter(&packed)
		err := errors.Join(json.NewEncoder(z).Encode(relayedResponse{time.Now().Add(time.Hour), 200, []byte("{}")}), z.Close())
		return packed.Bytes(), err
	}
	s, err := c.On(AllNodes, nil).Status(t.Context())
	if err != nil || s.Problems[len(s.Problems)-1].Subject != "clock of c" {
		t.Errorf("got %+v, %v", s.Problems, err)
	}
}
