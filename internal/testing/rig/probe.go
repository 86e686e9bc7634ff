package rig

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"
)

// Probe is a client that sends GET requests at a steady pace.
type Probe struct {
	Client *http.Client
	URL    string
}

// Sample is the outcome of one request of a probe. Err is nil after a 200 with a whole body.
type Sample struct {
	Start time.Duration // since Watch began
	Took  time.Duration
	Err   error
}

// Watch runs during while every probe sends a request per interval, and returns all outcomes.
func Watch(probes []Probe, interval time.Duration, during func()) (samples []Sample) {
	var mu sync.Mutex // guards samples
	var running sync.WaitGroup
	began := time.Now()
	stop := make(chan struct{})
	for _, p := range probes {
		running.Go(func() {
			ticker := time.NewTicker(interval)
			defer ticker.Stop()
			for {
				select {
				case <-stop:
					return
				case <-ticker.C:
				}
				start := time.Now()
				err := p.Get()
				mu.Lock()
				samples = append(samples, Sample{start.Sub(began), time.Since(start), err})
				mu.Unlock()
			}
		})
	}
	during()
	close(stop)
	running.Wait()
	return samples
}

// Get sends one request. The error has the status and the begin of the body of any
// response other than 200.
func (p Probe) Get() error {
	res, err := p.Client.Get(p.URL)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err == nil && res.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s %.60q", res.Status, body)
	}
	return err
}

// Quantile returns the value below which a share q of the values lies; 0 without values.
func Quantile[T cmp.Ordered](values []T, q float64) (value T) {
	if len(values) == 0 {
		return value
	}
	return slices.Sorted(slices.Values(values))[min(int(q*float64(len(values))), len(values)-1)]
}

// Median returns the middle value, or the larger one of two; 0 without values.
func Median[T cmp.Ordered](values []T) T { return Quantile(values, 0.5) }
