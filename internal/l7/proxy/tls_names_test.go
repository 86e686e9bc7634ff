package proxy

import (
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/quic-go/quic-go/http3"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// namesModel says which CA each entry of tls.names has, and predicts from that who is served.
type namesModel map[string]string

func (m namesModel) entryOf(name string) string {
	name, _, _ = strings.Cut(strings.ToLower(name), ":")
	if name = strings.TrimSuffix(name, "."); strings.HasSuffix(name, ".b2b.example") {
		name = "*.b2b.example"
	}
	if m[name] == "" {
		return ""
	}
	return name
}

func (m namesModel) document(backend string) string {
	var entries []string
	for name, ca := range m {
		entries = append(entries, fmt.Sprintf("%q: { client_ca: %s.pem }", name, ca))
	}
	return strings.Replace(listenerTLS(", names: { "+strings.Join(entries, ", ")+" }", backend), "pool: app",
		`filters: [headers: { response: { set: { x-subject: "{tls.subject}" } } }], pool: app`, 1)
}

func TestOnlyItsOwnCAsClientsReachAVerifiedName(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	a, cas := newAuthority("ca"), map[string]authority{"red": newAuthority("red"), "blue": newAuthority("blue")}
	pairs := map[string]tls.Certificate{"red": cas["red"].pair("red"), "blue": cas["blue"].pair("blue"), "none": {}}
	backend := startBackend(t, func(http.ResponseWriter, *http.Request) {})
	seed := testenv.Seed()
	random := rand.New(rand.NewPCG(seed, 0))
	oneOf := func(all ...string) string { return all[random.IntN(len(all))] }
	model := namesModel{"p.example": "red", "*.b2b.example": "blue"}
	var labs [2]*lab
	for i := range labs {
		files := map[string][]byte{"red.pem": cas["red"].PEM(), "blue.pem": cas["blue"].PEM()}
		labs[i] = startLabTLS(t, a, labOptions{stock: true, files: files}, model.document(backend))
		if err := labs[i].proxy.SetTicketKeys([][32]byte{{1}}); err != nil {
			t.Fatal(err)
		}
	}
	type connection struct {
		*peer
		serverName, holder string
	}
	var open []connection
	sessions, resumed, servedWithCertificate := map[string]*anyNameCache{"red": {}, "blue": {}, "none": {}}, 0, 0
	for step := range 400 {
		if step%25 == 24 {
			model = namesModel{"*.b2b.example": oneOf("red", "blue"), oneOf("p.example", "p.example", "a.example"): oneOf("red", "blue")}
			for _, l := range labs {
				l.configure(model.document(backend))
			}
		}
		if step%50 == 35 {
			handOver(t, labs[step/50%2], labs[1-step/50%2])
		}
		isNew := len(open) == 0 || random.IntN(2) == 0
		if isNew {
			c := connection{serverName: oneOf("a.example", "p.example", "P.Example", "x.b2b.example", "y.b2b.example", "")}
			c.holder = oneOf("red", "blue", "none")
			conn, err := tls.Dial("tcp", labs[random.IntN(2)].addr, &tls.Config{
				ServerName: c.serverName, InsecureSkipVerify: true, ClientSessionCache: sessions[c.holder],
				MaxVersion: [...]uint16{tls.VersionTLS12, tls.VersionTLS13}[step/100%2],
				GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					if model.entryOf(c.serverName) == "" {
						t.Errorf("seed %d: a client of %q was asked for a certificate", seed, c.serverName)
					}
					return new(pairs[c.holder]), nil
				},
			})
			if entry := model.entryOf(c.serverName); err != nil && (entry == "" || model[entry] == c.holder) {
				t.Fatalf("seed %d, step %d: %s at %q with %v: %v", seed, step, c.holder, c.serverName, model, err)
			} else if err != nil {
				continue
			}
			defer conn.Close()
			if conn.ConnectionState().DidResume {
				resumed++
			}
			c.peer = newPeer(t, conn)
			open = append(open, c)
		}
		at := len(open) - 1
		if !isNew {
			at = random.IntN(len(open))
		}
		c := open[at]
		host := oneOf(c.serverName+":443", c.serverName+".", "a.example", "p.example", "P.EXAMPLE.:8", "y.b2b.example")
		if c.serverName == "" {
			host = oneOf("a.example", "p.example", "x.b2b.example")
		}
		status, subject := askOn(c.peer, oneOf("/ HTTP/1.1\r\nHost: "+host, "https://"+host+"/ HTTP/1.1\r\nHost: "+host))
		entry := model.entryOf(host)
		isGranted := entry == model.entryOf(c.serverName) && (entry == "" || model[entry] == c.holder)
		if status == 200 && (!isGranted || (subject != "") != (entry != "")) || isNew && isGranted && status != 200 {
			t.Fatalf("seed %d, step %d: %s at %q asks for %q with %v, and gets %d as %q",
				seed, step, c.holder, c.serverName, host, model, status, subject)
		}
		if status == 200 && subject != "" {
			servedWithCertificate++
		}
		if status == 0 {
			open = append(open[:at], open[at+1:]...)
		}
	}
	if resumed == 0 || servedWithCertificate == 0 {
		t.Errorf("seed %d: %d sessions were resumed, and %d clients served with a certificate", seed, resumed, servedWithCertificate)
	}
}

// anyNameCache offers its last session to every server name.
type anyNameCache struct{ last *tls.ClientSessionState }

func (c *anyNameCache) Get(string) (*tls.ClientSessionState, bool) { return c.last, c.last != nil }
func (c *anyNameCache) Put(_ string, s *tls.ClientSessionState)    { c.last = s }

// askOn sends a GET, and returns the status 0 if the connection has ended.
func askOn(c *peer, head string) (status int, subject string) {
	c.SetDeadline(time.Now().Add(patience))
	io.WriteString(c, "GET "+head+"\r\n\r\n")
	res, err := http.ReadResponse(c.r, nil)
	if err != nil {
		return 0, ""
	}
	defer res.Body.Close()
	return res.StatusCode, res.Header.Get("X-Subject")
}

func TestNoOtherListenerServesAVerifiedName(t *testing.T) {
	t.Parallel()
	a, clients := newAuthority("ca"), newAuthority("clients")
	backend := startBackend(t, func(http.ResponseWriter, *http.Request) {})
	document := listenerTLS(`, names: { p.example: { client_ca: ca.pem }, "*.b2b.example": { client_ca: ca.pem } }`, backend)
	certificates := document[strings.Index(document, "certificates:"):strings.Index(document, ", names:")]
	document = strings.NewReplacer(
		"listeners: {", `listeners: { plain: { bind: "127.0.0.1:2" },
  other: { bind: "127.0.0.1:3", protocol: https, tls: { `+certificates+" } },",
		"routes:\n", `routes:
  - { match: { host: p.example, not: { certificate: { dns: "~^courier\\." } }, path: /orders }, respond: { status: 403 } }
  - { match: { listener: other, host: p.example, path: /open }, pool: app }
  - { match: { listener: [plain, other], host: "*.example", path: /wide }, pool: app }
  - { match: { listener: other, host: "*.b2b.example", path: /narrow }, pool: app }
  - { match: { sni: p.example, path: /sni }, pool: app }
`).Replace(document)
	l := startLabTLS(t, a, labOptions{files: map[string][]byte{"ca.pem": clients.PEM()}}, document)
	addresses := map[string]string{"web": l.addListener("web"), "other": l.addListener("other"), "plain": l.addListener("plain")}
	for _, c := range []struct {
		listener, client, url string
		want                  int
	}{
		{"web", "courier.example", "p.example/orders", 200}, {"web", "baker.example", "p.example/orders", 403},
		{"other", "courier.example", "p.example/", 421}, {"other", "", "p.example/open", 200}, {"other", "", "a.example/", 200},
		{"plain", "", "p.example/", 403}, {"plain", "", "p.example/.well-known/acme-challenge/a", 403}, {"plain", "", "a.example/", 200},
		{"plain", "", "p.example/wide", 403}, {"other", "", "x.b2b.example/wide", 421}, {"plain", "", "a.example/wide", 200},
		{"other", "", "x.b2b.example/narrow", 200},
	} {
		host, path, _ := strings.Cut(c.url, "/")
		l.addr = addresses[c.listener]
		var conn *peer
		if c.listener == "plain" {
			conn = l.dial()
		} else {
			pair := clients.pair("me", "x.example", c.client)
			conn, _ = l.dialTLS(&tls.Config{ServerName: host, InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}})
		}
		if got, _ := askOn(conn, "/"+path+" HTTP/1.1\r\nHost: "+host); got != c.want {
			t.Errorf("%s at %s on %s: got %d, want %d", c.client, c.url, c.listener, got, c.want)
		}
	}
	l.addr = addresses["other"]
	conn, _ := l.dialTLS(&tls.Config{ServerName: "P.example", InsecureSkipVerify: true})
	for path, want := range map[string]int{"/sni": 421, "/": 200} {
		if got, _ := askOn(conn, path+" HTTP/1.1\r\nHost: a.example"); got != want {
			t.Errorf("a.example%s with the server name p.example: got %d, want %d", path, got, want)
		}
	}
}

func TestThePlainListenerServesANameWhoseCertificateIsOptional(t *testing.T) {
	t.Parallel()
	backend := startBackend(t, func(http.ResponseWriter, *http.Request) {})
	document := listenerTLS(", client_ca: ca.pem, names: { p.example: { client_ca: ca.pem, client_auth: optional } }", backend)
	document = strings.Replace(document, "listeners: {", `listeners: { plain: { bind: "127.0.0.1:2" },`, 1)
	l := startLabTLS(t, newAuthority("ca"), labOptions{files: map[string][]byte{"ca.pem": newAuthority("clients").PEM()}}, document)
	l.addr = l.addListener("plain")
	for host, want := range map[string]int{"p.example": 200, "a.example": 403} {
		if got, _ := askOn(l.dial(), "/ HTTP/1.1\r\nHost: "+host); got != want {
			t.Errorf("%s: got %d, want %d", host, got, want)
		}
	}
}

func TestNoCoalescedConnectionReachesAVerifiedName(t *testing.T) {
	t.Parallel()
	clients := newAuthority("clients")
	l := startLabH3(t, labOptions{files: map[string][]byte{"ca.pem": clients.PEM()}},
		listenerTLS(", names: { p.example: { client_ca: ca.pem } }", startBackend(t, func(http.ResponseWriter, *http.Request) {})))
	for _, c := range []struct {
		serverName, host string
		hasCertificate   bool
		want             int
	}{
		{"a.example", "a.example", false, 200}, {"a.example", "p.example", true, 421},
		{"p.example", "p.example", true, 200}, {"p.example", "a.example", true, 421}, {"p.example", "p.example", false, 0},
	} {
		secure := &tls.Config{ServerName: c.serverName, InsecureSkipVerify: true}
		if c.hasCertificate {
			secure.Certificates = []tls.Certificate{clients.pair("me")}
		}
		overTCP := &http.Transport{TLSClientConfig: secure.Clone(), ForceAttemptHTTP2: true}
		overQUIC := &http3.Transport{TLSClientConfig: secure}
		for transport, address := range map[http.RoundTripper]string{overTCP: l.addr, overQUIC: l.udp} {
			r := newRequest(t, "GET", "/", nil)
			r.URL.Host, r.Host = address, c.host
			got := 0
			if res, err := transport.RoundTrip(r); err == nil {
				got = res.StatusCode
				res.Body.Close()
			}
			if got != c.want {
				t.Errorf("%T, %+v: got %d", transport, c, got)
			}
		}
		overTCP.CloseIdleConnections()
		overQUIC.Close()
	}
}
