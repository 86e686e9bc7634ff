// Command overload offers lbd, nginx and HAProxy one, two and four times the connections that
// a limit permits, and reports the responses.
//
//	go run ./bench/overload [-peer lbd] [-only memory]
//
// Each client opens a connection, sends one request and closes. The origin responds after
// 200 ms, so a limit of 50 connections is a capacity of 250 requests per second, which keeps
// the machine idle enough. (The memory limit is reached by large requests that last a second.)
// Clients arrive at a fixed rate, whatever the responses. Meanwhile eight clients with
// earlier connections send requests at a steady pace.
//
// Each row has the successful responses per second, the rejections with their reason, the
// requests without a response, and the 99th percentile of the response times. In the last
// row, with a quarter of the capacity, nothing may fail. The exit status is 1 if lbd loses a
// process, fails an earlier client (a memory limit may), loses more than 20 % of the
// successful responses, rejects without a reason, or does not recover.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	limit   = 50                                                  // connections that a proxy permits
	takes   = 200 * time.Millisecond                              // response time of the origin
	long    = time.Second                                         // response time at /long
	full    = 0.9 * limit * float64(time.Second) / float64(takes) // clients per second, 90 % of the capacity
	length  = 3 * time.Second                                     // of a row
	earlier = 8                                                   // clients that connect before the load
	pace    = 50 * time.Millisecond                               // interval of their requests
)

// overload is one limit and the load that exceeds it.
type overload struct {
	name    string
	pairs   func(*rig.Proxy) []string // replacements in a proxy's configuration; nil if it has no such limit
	request string
	from    func(i int) string // address of client i
	rate    float64            // clients per second at 1x
	files   int                // limit of open files of the processes; 0: none
}

// steps are multiples of the capacity.
var steps = []float64{1, 2, 4, 1, calm}

const calm = 0.25

func main() {
	log.SetFlags(0)
	peer := flag.String("peer", "", "test only this proxy: lbd, nginx or haproxy")
	only := flag.String("only", "", "test only limits whose name contains this")
	flag.Parse()
	if err := run(*peer, *only); err != nil {
		log.Fatal("overload: ", err)
	}
}

func run(peer, only string) error {
	origin, err := startOrigin()
	if err != nil {
		return fmt.Errorf("serve the origin: %w", err)
	}
	defer origin.Close()
	fmt.Println("| limit | proxy | offered | successful/s | rejected | no response | p99 | earlier clients: failed, p99 | |\n|---|---|---|---|---|---|---|---|---|")
	held, missed := 0, 0
	for i := range proxies {
		p := &proxies[i]
		if peer != "" && p.Name != peer {
			continue
		}
		for _, o := range overloads {
			if !strings.Contains(o.name, only) || o.pairs(p) == nil {
				continue
			}
			wrong, err := o.visit(p, origin.Addr)
			if err != nil {
				fmt.Fprintf(os.Stderr, "overload: skip %s: %v\n", p.Name, err)
				break
			}
			switch {
			case p.Name != "lbd":
			case wrong == 0:
				held++
			default:
				missed++
			}
		}
	}
	fmt.Printf("\nlbd held %d of %d\n", held, held+missed)
	if missed > 0 {
		return fmt.Errorf("lbd missed %d of %d", missed, held+missed)
	}
	return nil
}

// visit offers a proxy the load in steps, and counts the missed expectations.
func (o *overload) visit(p *rig.Proxy, origin string) (wrong int, err error) {
	one := *p
	if o.files > 0 {
		one.Command = func(dir, config string) *exec.Cmd {
			c := p.Command(dir, config)
			return exec.Command("sh", append([]string{"-c", fmt.Sprintf(`ulimit -n %d; exec "$@"`, o.files), "sh"}, c.Args...)...)
		}
	}
	r, err := one.Start(origin, o.pairs(p)...)
	if err != nil {
		return 0, err
	}
	defer r.Stop()
	clients, err := connect(r.Addr)
	if err != nil {
		return 0, err
	}
	defer clients.close()
	before := rig.Family(r.Pid)
	var all []*outcome
	for _, times := range steps {
		c := clients.during(func() *outcome { return o.offer(r.Addr, o.rate*times) })
		c.died = !slices.Equal(before, rig.Family(r.Pid))
		all = append(all, c)
		time.Sleep(500 * time.Millisecond)
	}
	for i, c := range all {
		bad := c.wrong(min(all[0].goodput(), all[3].goodput()), steps[i])
		wrong += len(bad)
		said := "held"
		if len(bad) > 0 {
			said = strings.Join(bad, "; ")
		}
		before := fmt.Sprintf("%d of %d, %v", c.earlierFailed, len(c.earlier), ms(rig.Quantile(c.earlier, 0.99)))
		if c.earlierRejected > 0 {
			before = fmt.Sprintf("%d rejected, ", c.earlierRejected) + before
		}
		fmt.Printf("| %s | %s | %gx | %.0f | %s | %s | %v | %s | %s |\n", o.name, p.Name, steps[i], c.goodput(), c.list(true), c.list(false), ms(c.p99()), before, said)
	}
	return wrong, nil
}

// wrong lists the expectations that an outcome does not meet. The goodput at 1x is the lower
// one of two measurements, before and after, because the machine is shared.
func (c *outcome) wrong(once, times float64) (bad []string) {
	if c.died {
		bad = append(bad, "a process died")
	}
	if c.earlierFailed > 0 {
		bad = append(bad, fmt.Sprintf("%d requests of earlier clients failed, the last one with: %s", c.earlierFailed, c.failure))
	}
	if times > 1 && c.goodput() < 0.8*once {
		bad = append(bad, fmt.Sprintf("goodput fell to %.0f %%", 100*c.goodput()/once))
	}
	if times == calm && len(c.ends) > 1 {
		bad = append(bad, "did not recover")
	}
	if n := c.ends["503"]; n > 0 {
		bad = append(bad, fmt.Sprintf("%d rejected without a reason", n))
	}
	return bad
}

func ms(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }
