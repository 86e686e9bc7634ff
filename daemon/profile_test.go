package daemon

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
)

func TestAProgramGivesProfilesOfItsWorker(t *testing.T) {
	s := newProgramSite(t)
	s.run("first")
	for kind, part := range map[string]string{
		"cpu": "cpu", "heap": "inuse_space", "goroutine": "worker.Program.Main", "block": "delay", "mutex": "delay",
	} {
		p, err := s.client.Profile(t.Context(), api.ProfileRequest{Kind: kind, Seconds: 1})
		if err != nil {
			t.Fatal(err)
		}
		r, err := gzip.NewReader(bytes.NewReader(p.Data))
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(r)
		s.expect(string(text), part)
	}
	_, err := s.client.Profile(t.Context(), api.ProfileRequest{Kind: "cpu", Seconds: 301})
	s.expect(fmt.Sprint(err), "1 to 300 seconds")
	_, err = s.client.Profile(t.Context(), api.ProfileRequest{Kind: "cpu", Worker: "7.0"})
	s.expect(fmt.Sprint(err), "no such worker")
}
