package discover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

// consulWait is how long Consul holds a blocking query open if nothing changes. Consul adds up to a sixteenth of this
// time as jitter.
const consulWait = time.Minute

// consul is a source for the healthy instances of a service in Consul. The source uses blocking queries to wait for
// changes.
type consul struct {
	api   *registry
	path  string // the query's path and parameters
	index uint64 // X-Consul-Index of the last response, or 0
}

func newConsul(d config.Discovery) *consul {
	query := url.Values{"tag": d.Consul.Tag}
	if d.Consul.Datacenter != "" {
		query.Set("dc", d.Consul.Datacenter)
	}
	return &consul{
		api: newRegistry(d, "http://127.0.0.1:8500"), path: "/v1/health/service/" + url.PathEscape(d.Consul.Service) + "?" + query.Encode(),
	}
}

// consulInstance is an instance of a service with its node.
type consulInstance struct {
	Node    struct{ Address string }
	Service struct {
		ID      string
		Address string // if empty, the node's address applies
		Port    int
		Weights struct{ Passing, Warning int }
	}
	Checks []struct{ Status string } // includes the checks of the node
}

// weight returns the instance's weight, by the same rules as Consul's own DNS. If all health checks pass, the result is
// Weights.Passing. If a check reports "warning", it is Weights.Warning. Any other check status makes the instance
// unusable.
func (i *consulInstance) weight() (weight int, isUsable bool) {
	weight = i.Service.Weights.Passing
	for _, check := range i.Checks {
		switch check.Status {
		case "passing":
		case "warning":
			weight = i.Service.Weights.Warning
		default:
			return 0, false
		}
	}
	return weight, true
}

// Find queries the instances without waiting.
func (c *consul) Find(ctx context.Context) (Answer, error) {
	if err := c.api.load(); err != nil {
		return Answer{}, err
	}
	c.index = 0
	return c.query(ctx, c.path)
}

// Watch repeats a blocking query, which returns when the service changes.
func (c *consul) Watch(ctx context.Context, report func(Answer)) error {
	for {
		began := time.Now()
		found, err := c.wait(ctx)
		if err != nil {
			return err
		}
		report(found)
		// Limit the query rate, because the index also rises when other parts of the catalogue change.
		select {
		case <-time.After(reportEvery - time.Since(began)):
		case <-ctx.Done():
			return nil
		}
	}
}

func (c *consul) wait(ctx context.Context) (Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, consulWait+consulWait/16+askTime)
	defer cancel()
	return c.query(ctx, fmt.Sprintf("%s&index=%d&wait=%s", c.path, c.index, consulWait))
}

func (c *consul) query(ctx context.Context, path string) (Answer, error) {
	var instances []consulInstance
	header, err := c.api.get(ctx, path, &instances)
	if err != nil {
		return Answer{}, err
	}
	if len(instances) == 0 && header.Get("X-Consul-Results-Filtered-By-ACLs") == "true" {
		return Answer{}, errors.New("the ACLs of Consul hide all instances; give the token service:read and node:read")
	}
	// If the index has gone backwards, as it can after a snapshot restore or a change of leader, reset it to 0 so that
	// the next query does not block.
	index, _ := strconv.ParseUint(header.Get("X-Consul-Index"), 10, 64)
	if index < c.index {
		index = 0
	}
	c.index = index
	most := 0
	for _, i := range instances {
		weight, _ := i.weight()
		most = max(most, weight)
	}
	found := Answer{Good: pollEvery}
	for _, i := range instances {
		weight, isUsable := i.weight()
		if !isUsable {
			continue
		}
		b, err := backend(cmp.Or(i.Service.Address, i.Node.Address), i.Service.Port)
		b.Weight, b.Backup = scaleWeight(weight, most), weight == 0 && most > 0 // Consul's own proxy sends nothing to weight 0
		found.add("instance "+i.Service.ID, b, err)
	}
	return found, nil
}
