// Command geoip is an lbd that sends the client's country to the backends, and rejects some countries. It begins with
// the MaxMind database of a file, and downloads newer ones in the background.
package main // filters: [ geoip: { database: country.mmdb, url: "https://files.example/country.mmdb", deny: [AQ] } ]

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oschwald/maxminddb-golang/v2"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/setting"
)

func main() { daemon.Main(daemon.Program{Filters: map[string]l7.Builder{"geoip": geoip}}) }

type countries struct {
	Database setting.File  `yaml:"database" need:"true"`
	URL      string        `yaml:"url" need:"true"`
	Refresh  time.Duration `yaml:"refresh" default:"6h" range:"10ms..720h"`
	Deny     []string      `yaml:"deny"` // codes of ISO 3166
}

type database = atomic.Pointer[maxminddb.Reader]

func geoip(n l7.Settings) (l7.Filter, error) {
	var c countries
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	var db database
	if c.Database.Read { // else lbd only checks the settings
		first, err := maxminddb.OpenBytes(c.Database.Content)
		if err != nil {
			return l7.Filter{}, n.Key("database").Errorf("%v", err)
		}
		db.Store(first)
	}
	return l7.Filter{
		Authorizes: len(c.Deny) > 0,
		Run: func(ctx context.Context) error { // after an error, lbd logs it and calls Run again
			for ctx.Err() == nil {
				if err := download(ctx, c.URL, &db); err != nil {
					return fmt.Errorf("refresh the database: %w", err)
				}
				select {
				case <-ctx.Done():
				case <-time.After(c.Refresh):
				}
			}
			return nil
		},
		Request: func(s *l7.Session) (*l7.Response, error) {
			country := "ZZ" // unknown, also after an error
			_ = db.Load().Lookup(s.Client()).DecodePath(&country, "country", "iso_code")
			s.LogField("country", country)
			if slices.Contains(c.Deny, country) {
				return nil, &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.AccessDenied}
			}
			s.Request.Header.Set("x-country", country) // list it in key.header of a cache
			return nil, nil
		},
	}, nil
}

// download replaces the database if the URL has a valid one that is newer. Requests in progress keep the old one.
func download(ctx context.Context, url string, db *database) error {
	req, err := http.NewRequestWithContext(ctx, "GET", url, nil)
	if err != nil {
		return err
	}
	res, err := (&http.Client{Timeout: 5 * time.Minute}).Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	content, err := io.ReadAll(io.LimitReader(res.Body, 256<<20))
	if err != nil {
		return err
	}
	next, err := maxminddb.OpenBytes(content)
	if err != nil {
		return fmt.Errorf("status %d: %w", res.StatusCode, err)
	}
	if next.Metadata.BuildEpoch > db.Load().Metadata.BuildEpoch {
		db.Store(next)
	}
	return nil
}
