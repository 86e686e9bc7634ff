package telemetry

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/stats"
)

func manyRoutes(n int) []stock.Route {
	routes := make([]stock.Route, n)
	for i := range routes {
		routes[i].Config = new(config.Route)
		routes[i].Config.Match.Path = []string{fmt.Sprint("/", i)}
	}
	return routes
}

func TestABusyRouteAmongManyGetsASeriesAndAllRequestsCount(t *testing.T) {
	routes, o := manyRoutes(100_000), countedOutcome()
	tally, b := new(Tally), new(Breakdowns)
	for i := range routes {
		tally.Routed(&routes[i], route.Host{}, o)
		tally.Routed(&routes[99_999], route.Host{}, o)
	}
	got, hosts := b.Collect([]*Tally{tally})
	if got.Total != 200_000 || hosts.Total != 200_000 || len(got.Series) != stats.MaxSeries+1 {
		t.Errorf("got %d and %d requests in %d series", got.Total, hosts.Total, len(got.Series))
	}
	if last := got.Series[len(got.Series)-1]; last.Name != "path /99999" || last.Requests() != 100_001 {
		t.Errorf("the busy route has %+v", last)
	}
	b.Collect([]*Tally{tally})
	for table := &tally.routes.first; table.all.Load() != nil; table = table.next {
		for i := range *table.all.Load() {
			if (*table.all.Load())[i].key.Load() != nil {
				t.Fatal("an idle slot keeps its route, and so an old configuration, in memory")
			}
		}
	}
}

func TestThousandsOfRoutesHaveTheirOwnSeries(t *testing.T) {
	routes, tally := manyRoutes(5000), new(Tally)
	for i := range routes {
		tally.Routed(&routes[i], route.Host{}, countedOutcome())
	}
	if got, _ := new(Breakdowns).Collect([]*Tally{tally}); len(got.Series) != len(routes) {
		t.Errorf("got %d series", len(got.Series))
	}
}

func TestCollectingLosesNoRequestOfARunningThread(t *testing.T) {
	routes, o := manyRoutes(1), countedOutcome()
	tallies, b, host := []*Tally{new(Tally)}, new(Breakdowns), route.Host{ID: new(route.HostID), Name: ".shop.example"}
	var done atomic.Bool
	var reader sync.WaitGroup
	reader.Go(func() {
		for !done.Load() {
			b.Collect(tallies)
		}
	})
	const n = 200_000
	for range n - 1 {
		tallies[0].Routed(&routes[0], host, o)
	}
	done.Store(true)
	reader.Wait()
	tallies[0].Routed(&routes[0], host, o) // the slot may have been freed under the last request
	if got, hosts := b.Collect(tallies); got.Total != n || hosts.Total != n || hosts.Series[0].Name != "*.shop.example" {
		t.Errorf("got %+v and %+v, want %d requests", got, hosts, n)
	}
}

func BenchmarkRouted(b *testing.B) {
	for _, n := range []int{1, 128, 1 << 17} {
		b.Run(fmt.Sprint("routes=", n), func(b *testing.B) {
			routes, hosts, o, t := manyRoutes(n), make([]route.HostID, n), countedOutcome(), new(Tally)
			b.ReportAllocs()
			for i := 0; b.Loop(); i = (i + 1) & (n - 1) {
				t.Routed(&routes[i], route.Host{ID: &hosts[i], Name: "shop.example"}, o)
			}
		})
	}
}
