package daemon

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/daemon/internal/acme/acmetest"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var (
	onDemand = flag.Int("acme.certificates", 1100, "certificates on demand that a cluster has at first")
	atRest   = flag.Duration("acme.rest", 0, "for how long to measure the traffic of the loopback interface at rest")
)

// provider is a cluster with certificates on demand. The CA sends its challenges to the first node.
type provider struct {
	t       *testing.T
	ca      *acmetest.CA
	network string
	key     cluster.Key
	plain   int // port
}

func (p *provider) newNode(i int) *site {
	s, web := newSite(p.t), fmt.Sprintf("%s.%d", p.network, i)
	if i == 1 {
		web = "127.0.0.1"
	}
	text := fmt.Sprintf(`
node: { name: edge-%[1]d, run_dir: %[2]s/run, data_dir: %[2]s/data }
workers: { processes: 1, threads: 1 }
fastpath: { mode: "off" }
log: { access: "off" }
admin: { http: "" }
cluster: { bind: "%[3]s.%[1]d:7946", join: ["%[3]s.1:7946"], key_file: %[2]s/key }
acme: { directory: %[4]q, ca: %[5]q, on_demand: { domains: ["*.shops.example"] } }
listeners:
  web: { bind: "%[6]s:%[7]d" }
  tls: { bind: "127.0.0.1:%[8]d", protocol: https, tls: { certificates: [{ acme: [panel.example] }] } }
routes: [{ respond: { status: 200 } }]
`, i, s.dir, p.network, p.ca.Directory, p.ca.File, web, p.plain, s.port)
	if err := errors.Join(os.WriteFile(s.file(), []byte(text), 0o600),
		os.WriteFile(s.dir+"/key", []byte(p.key.String()), 0o600)); err != nil {
		p.t.Fatal(err)
	}
	return s
}

func shop(i int) string { return fmt.Sprintf("shop%d.shops.example", i) }

// preissue writes the records of n certificates on demand as a node without a cluster does.
func (p *provider) preissue(s *site, issuer *certtest.Authority, n int) {
	const day = 24 * time.Hour
	dir, now := filepath.Join(s.dir, "data", "acme"), time.Now()
	err := os.MkdirAll(dir, 0o700)
	for i := 0; i < n && err == nil; i++ {
		names, pair := []string{shop(i)}, issuer.Issue(90*day, shop(i), shop(i))
		file, _ := config.CertificateFiles{ACME: names}.Files()
		sum := sha256.Sum256([]byte(file))
		for kind, body := range map[string]map[string]any{
			"order": {"on_demand": true, "admitted": now.Add(-day)},
			"certificate": {"pem": string(pair.Cert) + string(issuer.PEM()) + string(pair.Key), "not_after": now.Add(90 * day),
				"renew": now.Add(60 * day)},
		} {
			body["names"], body["directory"] = names, p.ca.Directory
			text, _ := json.Marshal(map[string]any{
				"name": fmt.Sprintf("%s/%x", kind, sum[:16]), "rank": 1, "expires": now.Add(97 * day), "body": body,
			})
			err = errors.Join(err, os.WriteFile(fmt.Sprintf("%s/%s-%x.json", dir, kind, sum[:16]), text, 0o600))
		}
	}
	if err != nil {
		p.t.Fatal(err)
	}
}

// await has a limit that grows with the certificates, and logs the time.
func (p *provider) await(what string, ok func() bool) {
	p.t.Helper()
	began := time.Now()
	if !poll.Until(2*time.Minute+time.Duration(*onDemand)*20*time.Millisecond, 100*time.Millisecond, ok) {
		p.t.Fatalf("not in time: %s", what)
	}
	p.t.Logf("%5.1f s: %s", time.Since(began).Seconds(), what)
}

// serves reports whether a client accepts the certificate of a node for a domain.
func (s *site) serves(domain string, roots *x509.CertPool) bool {
	c, err := tls.DialWithDialer(&net.Dialer{Timeout: time.Minute}, "tcp", fmt.Sprintf("127.0.0.1:%d", s.port),
		&tls.Config{ServerName: domain, RootCAs: roots})
	return err == nil && c.Close() == nil
}

func loopbackBytes() (n float64) {
	text, _ := os.ReadFile("/proc/self/net/dev")
	_, counters, _ := strings.Cut(string(text), "lo:")
	fmt.Sscan(counters, &n)
	return n
}

func TestNewNodesGetAllCertificatesOnDemandAndKeepThemAlone(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "TestACustomersDomainGetsACertificateOnDemand")
	p := &provider{
		t: t, network: fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), rand.IntN(250)), key: cluster.NewKey(), plain: porttest.Free(t),
	}
	p.ca = acmetest.Start(t, acmetest.Ports{HTTP: p.plain})
	nodes, issuer := []*site{p.newNode(1), p.newNode(2), p.newNode(3)}, certtest.New("earlier")
	p.preissue(nodes[0], issuer, *onDemand)
	roots := p.ca.Roots()
	roots.AddCert(issuer.Certificate)
	hasAll := func(s *site) bool {
		return s.serves("panel.example", roots) && s.serves(shop(0), roots) && s.serves(shop(*onDemand-1), roots)
	}
	for i, s := range nodes {
		s.launch()
		p.await(fmt.Sprintf("node %d starts, and serves the certificates", i+1), func() bool { return hasAll(s) })
	}
	for i, s := range nodes {
		p.await("a new domain gets a certificate on all nodes", func() bool {
			return s.serves(shop(-1-i), roots) && nodes[(i+1)%3].serves(shop(-1-i), roots) && nodes[(i+2)%3].serves(shop(-1-i), roots)
		})
	}
	if n := p.ca.Log.Count("/order-plz"); n > 4*len(nodes) { // a slow node may look dead, and another one then orders as well
		t.Errorf("%d orders for 4 new certificates", n)
	}
	last := nodes[2]
	p.await("the last node has saved all records", func() bool {
		time.Sleep(time.Duration(*onDemand) * 50 * time.Microsecond) // the list is long
		files, _ := filepath.Glob(last.dir + "/data/acme/*.json")
		return len(files) == 1+2*(*onDemand+4)
	})
	if *atRest > 0 {
		before := loopbackBytes()
		time.Sleep(*atRest)
		t.Logf("at rest a node sends %.1f kB/s", (loopbackBytes()-before)/atRest.Seconds()/3000)
		t.Logf("resident MiB: supervisor %d, worker %d",
			last.footprint(last.supervisors()[0]).pages/256, last.footprint(last.pids()[0]).pages/256)
	}
	p.ca.Stop()
	for _, s := range nodes {
		s.killSupervisors()
		s.killWorkers()
	}
	last.launch()
	p.await("it restarts alone, and serves them", func() bool { return hasAll(last) && last.serves(shop(-3), roots) })
}
