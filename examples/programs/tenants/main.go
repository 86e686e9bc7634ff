// Command tenants serves each host in the table tenants of $DATABASE_URL, with its own certificate and backend.
package main

import (
	"context"
	"crypto/tls"
	"os"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/l7"
)

func main() {
	db, err := pgxpool.New(context.Background(), os.Getenv("DATABASE_URL")) // connects at the first query
	if err != nil {
		panic(err)
	}
	var addresses atomic.Pointer[map[string]string] // by host
	load := func(ctx context.Context) error {
		var all map[string]string
		err := db.QueryRow(ctx, "select json_object_agg(host, address) from tenants").Scan(&all)
		if err == nil {
			addresses.Store(&all)
		}
		return err
	}
	refresh := func(ctx context.Context) (err error) { // after an error, the daemon logs it and calls again
		for err == nil {
			select {
			case <-time.After(5 * time.Second):
			case <-ctx.Done():
			}
			err = load(ctx)
		}
		return err
	}
	pick := func(s *l7.Session) (*l7.Backend, error) { // an unknown host has no address, and gets a 503
		return &l7.Backend{Address: (*addresses.Load())[s.Hostname()]}, nil
	}
	certificate := func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		var pem []byte
		err := db.QueryRow(hello.Context(), "select pem from tenants where host = lower($1)", hello.ServerName).Scan(&pem)
		if err != nil {
			return nil, err
		}
		pair, err := tls.X509KeyPair(pem, pem)
		return &pair, err
	}
	web := config.Listener{Bind: []string{os.Getenv("LISTEN")}, Protocol: "https", TLS: &config.ServerTLS{GetCertificate: certificate}}
	daemon.Main(daemon.Program{Config: &config.Config{
		Log:       config.LogSettings{Access: "off"},
		Listeners: map[string]config.Listener{"web": web},
		Routes:    []config.Route{{Filters: []config.Filter{l7.Filter{Start: load, Run: refresh, Pick: pick}}}},
	}})
}
