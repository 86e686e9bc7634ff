package main

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/maxmind/mmdbwriter"
	"github.com/maxmind/mmdbwriter/mmdbtype"

	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/daemon/daemontest"
	"github.com/cirque-lb/lb/l7"
)

// databaseWith returns a database in which 192.0.2.0/24 is in a country.
func databaseWith(t *testing.T, built int64, country string) []byte {
	tree, err := mmdbwriter.New(mmdbwriter.Options{DatabaseType: "Country", BuildEpoch: built, IncludeReservedNetworks: true})
	if err != nil {
		t.Fatal(err)
	}
	_, network, _ := net.ParseCIDR("192.0.2.0/24")
	if err := tree.Insert(network, mmdbtype.Map{"country": mmdbtype.Map{"iso_code": mmdbtype.String(country)}}); err != nil {
		t.Fatal(err)
	}
	var file bytes.Buffer
	if _, err := tree.WriteTo(&file); err != nil {
		t.Fatal(err)
	}
	return file.Bytes()
}

func TestTheCountryFollowsTheDatabase(t *testing.T) {
	var published atomic.Value
	var downloads atomic.Int64
	published.Store([]byte("no database"))
	files := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Write(published.Load().([]byte))
		downloads.Add(1)
	}))
	defer files.Close()
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header["X-Country"]) }))
	defer backend.Close()
	file := filepath.Join(t.TempDir(), "country.mmdb")
	if err := os.WriteFile(file, databaseWith(t, 1, "DE"), 0o600); err != nil {
		t.Fatal(err)
	}
	p := daemontest.StartFile(t, daemon.Program{Filters: map[string]l7.Builder{"geoip": geoip}},
		fmt.Sprintf(`
trusted: [127.0.0.0/8]
routes: [{ filters: [geoip: { database: %q, url: %q, refresh: 10ms, deny: [AQ] }], pool: app }]
pools: { app: { backends: [%q] } }`, file, files.URL, backend.Listener.Addr()))
	await := func(client, want string) {
		t.Helper()
		for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
			req, _ := http.NewRequest("GET", p.URL, nil)
			req.Header = http.Header{"X-Forwarded-For": {client}, "X-Country": {"forged"}}
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			got, _ := io.ReadAll(res.Body)
			res.Body.Close()
			if string(got) == want && downloads.Load() > 0 {
				return
			}
			if time.Now().After(end) {
				t.Fatalf("%s: got %q, want %q", client, got, want)
			}
		}
	}
	await("192.0.2.1", "[DE]") // although the download is broken
	await("2001:db8::1", "[ZZ]")
	published.Store(databaseWith(t, 2, "FR"))
	await("192.0.2.1", "[FR]")
	published.Store(databaseWith(t, 3, "AQ"))
	await("192.0.2.1", "403 Forbidden: access_denied\n")
}
