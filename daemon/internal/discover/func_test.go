package discover

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	public "github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/config"
)

func TestAFunctionThatPanicsOrHangsKeepsItsLastList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lists := make(chan []public.Backend)
		defer close(lists)
		s := New(Options{Funcs: map[string]public.DiscoverFunc{"mine": func(_ context.Context, set func([]public.Backend)) error {
			for list := range lists {
				set(list[:len(list)-1]) // panics for nil
			}
			return nil
		}}})
		defer s.Close() // returns although the function ignores its context
		s.Follow([]config.Discovery{{Func: "mine"}})
		expect := func(backends int, problem string) {
			t.Helper()
			synctest.Wait()
			if got := s.Sources()[0]; got.Backends != backends || !strings.Contains(fmt.Sprint(got.Err, got.Reasons), problem) {
				t.Errorf("got %+v, want %d backends and %q", got, backends, problem)
			}
		}
		lists <- []public.Backend{{Address: "10.0.0.1:80"}, {Address: "10.0.0.2"}, {}}
		expect(1, "backends[1].Address")
		lists <- nil
		expect(1, "panic: ")
		time.Sleep(2 * askTime)
		expect(1, "has not called set")
		lists <- []public.Backend{{}}
		expect(0, "<nil>")
	})
}
