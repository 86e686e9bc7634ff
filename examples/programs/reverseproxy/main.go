// Command reverseproxy is the program tenants on httputil.ReverseProxy, for the benchmark. It is tuned as an expert would do: it
// keeps its connections and reuses its buffers.
package main

import (
	"context"
	"crypto/tls"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

func main() {
	db, err := pgxpool.New(context.Background(), os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	var addresses atomic.Pointer[map[string]string]
	load := func() {
		var all map[string]string
		err := db.QueryRow(context.Background(), "select json_object_agg(host, address) from tenants").Scan(&all)
		if err != nil {
			log.Fatal(err)
		}
		addresses.Store(&all)
	}
	load()
	go func() {
		for range time.Tick(5 * time.Second) {
			load()
		}
	}()
	certificate := func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		var pem []byte
		err := db.QueryRow(hello.Context(), "select pem from tenants where host = lower($1)", hello.ServerName).Scan(&pem)
		if err != nil {
			return nil, err
		}
		pair, err := tls.X509KeyPair(pem, pem)
		return &pair, err
	}
	proxy := &httputil.ReverseProxy{
		Transport:  &http.Transport{MaxIdleConnsPerHost: 1024, DisableCompression: true},
		BufferPool: &buffers{sync.Pool{New: func() any { return new(buffer) }}},
		Rewrite: func(r *httputil.ProxyRequest) {
			host := strings.ToLower((&url.URL{Host: r.In.Host}).Hostname())
			r.Out.URL.Scheme, r.Out.URL.Host = "http", (*addresses.Load())[host]
			r.SetXForwarded()
		},
	}
	server := http.Server{Addr: os.Getenv("LISTEN"), Handler: proxy, TLSConfig: &tls.Config{GetCertificate: certificate}}
	log.Fatal(server.ListenAndServeTLS("", ""))
}

type (
	buffer  [32 << 10]byte
	buffers struct{ pool sync.Pool }
)

func (b *buffers) Get() []byte  { return b.pool.Get().(*buffer)[:] }
func (b *buffers) Put(p []byte) { b.pool.Put((*buffer)(p)) }
