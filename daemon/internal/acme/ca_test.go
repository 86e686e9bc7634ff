package acme

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

// pendingCA responds at once, without a network.
type pendingCA struct{}

func (pendingCA) RoundTrip(*http.Request) (*http.Response, error) {
	return httptest.NewRecorder().Result(), nil
}

func TestPollsBeginQuicklyAndLastForASlowCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var authority ca
		authority.init(Options{Now: time.Now})
		c, err := authority.client(&config.ACMESettings{}, 1)
		if err != nil {
			t.Fatal(err)
		}
		c.next = pendingCA{}
		var polls []time.Duration
		for began := time.Now(); err == nil; polls = append(polls, time.Since(began)) {
			time.Sleep(c.PollInterval)
			_, err = c.RoundTrip(httptest.NewRequest(http.MethodPost, "https://ca.example/authorization", nil))
		}
		if polls[3] > time.Second || polls[len(polls)-1] < 100*time.Second {
			t.Errorf("the polls are after %v", polls)
		}
	})
}
