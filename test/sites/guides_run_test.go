package main

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// program is a proxy, with the lines that the cases omit.
type program struct {
	name     string
	complete func(section string) string
	at       func(binary, config string) rig.Proxy
}

func unless(text, part, addition string) string {
	if strings.Contains(text, part) {
		return ""
	}
	return addition
}

var (
	nginxPeer = program{"nginx", func(text string) string {
		if !strings.Contains(text, "server {") {
			text = "server { listen 127.0.0.1:{port};\n" + text + "}\n"
		}
		return "master_process off;\n" + nginx.before +
			"upstream a { server {a}; } upstream b { server {b}; } upstream c { server {c}; }\n" + text + nginx.after
	}, rig.NginxAt}
	haproxyPeer = program{"HAProxy", func(text string) string {
		return "global\nnbthread 1\nmax-spread-checks 10ms\n" + haproxy.before +
			unless(text, "frontend ", "frontend web\nbind 127.0.0.1:{port}\n") + text +
			"backend a\nserver a {a}\nbackend b\nserver b {b}\nbackend c\nserver c {c}\n"
	}, func(binary, config string) rig.Proxy { return rig.HAProxyAt(binary, config) }}
	lbdProgram = program{"lbd", func(text string) string {
		return text + unless(text, "pools:", "pools:\n") + `  a: { backends: "{a}" }
  b: { backends: "{b}" }
  c: { backends: "{c}" }
node: { data_dir: "{dir}/data", run_dir: "{dir}/run" }
workers: { processes: 1, threads: 1 }
fastpath: { mode: off }
admin: { http: "" }
` + unless(text, "listeners:", "listeners: { web: { bind: \"127.0.0.1:{port}\" } }\n")
	}, rig.LBDAt}
)

// stage has the programs and files of all cases.
type stage struct {
	lbd, dir string
	ca       *certtest.Authority
}

func TestTheRowsOfTheGuidesHoldBesideTheirPeers(t *testing.T) {
	dir := testenv.Install(t, "lbd") // workers must be able to read its folders
	s := stage{lbd: filepath.Join(dir, "lbd"), dir: dir, ca: certtest.New("guides")}
	if err := writeFiles(s.dir, s.ca); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"503.http":       "HTTP/1.0 503 Service Unavailable\r\ncontent-type: text/html\r\n\r\n<p>Sorry.</p>\n",
		"users.htpasswd": "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n", // secret
	} {
		if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, g := range guides {
		rows, binary := g.rows(t), strings.ToLower(g.peer.name)
		for _, c := range readCases(t, g.cases) {
			if c.sections["peer"] == "" {
				continue
			}
			t.Run(binary+"/"+c.name, func(t *testing.T) {
				testenv.NeedPrograms(t, binary)
				t.Parallel()
				s.run(t, c, "peer", g.peer, binary)
				s.run(t, c, "lbd", lbdProgram, s.lbd)
				if want := rowNamed(t, rows, c.rows[0].name).cells["validate"]; want != "" {
					s.checkTrap(t, c, want)
				}
			})
		}
	}
}

// checkTrap checks the column "validate" of a row, and that the careless translation forwards a request that the others refuse.
func (s stage) checkTrap(t *testing.T, c *guideCase, want string) {
	if verdict, out := s.validate(t, c, "lbd"); verdict != "silent" {
		t.Errorf("the translation of the guide: %s", out)
	}
	if verdict, out := s.validate(t, c, "careless"); verdict != want {
		t.Errorf("the careless translation: validate is not %q: %s", want, out)
	}
	if !slices.ContainsFunc(c.probes, func(p probe) bool {
		return p.want["careless"] != "" && p.want["lbd"][0] == '4' && p.want["peer"][0] == '4'
	}) {
		t.Error("no refused request has a result for the careless translation")
	}
	if want != "rejects" {
		s.run(t, c, "careless", lbdProgram, s.lbd)
	}
}

func (s stage) validate(t *testing.T, c *guideCase, section string) (verdict string, out []byte) {
	dir := t.TempDir()
	values := strings.NewReplacer("{dir}", "/var/lib/lbd", "{port}", "80", "{a}", "10.0.0.1:80", "{b}", "10.0.0.2:80", "{c}", "10.0.0.3:80")
	if err := os.WriteFile(dir+"/lbd.yaml", []byte(values.Replace(withFilesIn(s.dir, c.text(lbdProgram, section)))), 0o644); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(s.lbd, "validate", "-c", dir+"/lbd.yaml").CombinedOutput()
	switch {
	case err != nil:
		return "rejects", out
	case strings.Count(string(out), ": note: ") > strings.Count(string(out), " uses pool "): // most cases leave a pool unused
		return "warns", out
	}
	return "silent", out
}

// trial is one proxy of a case, with backends of its own.
type trial struct {
	stage
	*origins
	ports map[string]string // by @port
	log   string
}

func (s stage) run(t *testing.T, c *guideCase, section string, p program, binary string) {
	r := trial{s, startOrigins(t, s.ca), map[string]string{}, filepath.Join(t.TempDir(), "log")}
	pairs := r.placeholders()
	text := withFilesIn(s.dir, c.text(p, section))
	for _, n := range []string{"2", "3", "4"} {
		if name := "{port" + n + "}"; strings.Contains(text, name) {
			_, r.ports[n], _ = net.SplitHostPort(rig.FreeAddr())
			pairs = append(pairs, name, r.ports[n])
		}
	}
	proxy := p.at(binary, text)
	proxy.Log = r.log
	running, err := proxy.Start("", pairs...)
	if err != nil {
		t.Fatalf("%s: %v\n%s", section, err, rig.LogTail(r.log))
	}
	defer running.Kill()
	_, r.ports[""], _ = net.SplitHostPort(running.Addr)
	for _, port := range r.ports {
		if err := rig.AwaitListener("127.0.0.1:" + port); err != nil {
			t.Fatal(err)
		}
	}
	expand := strings.NewReplacer(append(pairs, "{port}", r.ports[""])...)
	for _, probe := range c.probes {
		want, unmet := expand.Replace(probe.want[section]), ""
		probe.header = expand.Replace(probe.header)
		try := func() bool {
			unmet = r.repeat(probe).unmet(want)
			return unmet == "" || probe.options["@until"] == ""
		}
		if want != "" && (!poll.Until(patience, 20*time.Millisecond, try) || unmet != "") {
			t.Errorf("%s: %s: %s %s: %s", probe.place, section, probe.method, probe.target, unmet)
		}
	}
}

// repeat returns the result of the last of @times requests. Its outcome counts those of all, as in "a*3,b*1".
func (r trial) repeat(p probe) (got result) {
	times, _ := strconv.Atoi(p.options["@times"])
	if times == 0 {
		return r.observe(p)
	}
	counts := map[string]int{}
	for range times {
		got = r.observe(p)
		counts[got["outcome"]]++
		if cookie, _, _ := strings.Cut(got["response set-cookie"], ";"); cookie != "" && p.options["@cookies"] != "" {
			p.header = "cookie: " + cookie + "\r\n"
		}
	}
	var all []string
	for _, outcome := range slices.Sorted(maps.Keys(counts)) {
		all = append(all, fmt.Sprint(outcome, "*", counts[outcome]))
	}
	got["outcome"] = strings.Join(all, ",")
	return got
}

// observe sends a request, and returns what the client and the backends have received.
func (r trial) observe(p probe) result {
	r.forget()
	got := result{}
	if p.options["@hold"] != "" {
		go r.send(p) // until the proxy ends
		poll.Until(patience, time.Millisecond, func() bool { r.addAll(p.place, got); return got["began"] != "" })
		got["backend"] = got["began"]
	} else {
		got = r.send(p)
		r.addAll(p.place, got)
	}
	log, _ := os.ReadFile(r.log) // empty before the first line
	got["log"], got["outcome"] = string(log), cmp.Or(got["backend"], got["status"])
	return got
}

func (r trial) send(p probe) result {
	dialer := net.Dialer{Timeout: patience, LocalAddr: &net.TCPAddr{IP: net.ParseIP(cmp.Or(p.from, "127.0.0.1"))}}
	c, err := dialer.Dial("tcp", "127.0.0.1:"+r.ports[p.options["@port"]])
	if err != nil {
		return result{"status": err.Error()}
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(patience / 2)) // below the default timeouts of the proxies
	if source := p.options["@proxy"]; source != "" {
		fmt.Fprintf(c, "PROXY TCP4 %s 127.0.0.1 1000 80\r\n", source)
	}
	if p.scheme == "https" {
		secure := tls.Client(c, r.clientTLS(p))
		c = secure
		if secure.Handshake() != nil {
			return result{"status": "closed"}
		} else if p.options["@alpn"] != "" {
			return result{"status": cmp.Or(secure.ConnectionState().NegotiatedProtocol, "http/1.1")}
		}
	}
	got := result{"status": "closed"}
	switch p.options["@unfinished"] {
	case "head":
		fmt.Fprint(c, "GET / HTTP/1.1\r\n")
	case "body":
		fmt.Fprintf(c, "POST %s HTTP/1.1\r\nhost: %s\r\nx-case: %s\r\ncontent-length: 9\r\n\r\nx", p.target, p.host, p.place)
	default:
		var wire strings.Builder
		got, err = p.exchange(struct {
			io.Reader
			io.Writer
		}{io.TeeReader(c, &wire), c})
		if os.IsTimeout(err) {
			return result{"status": "timeout"}
		} else if err != nil {
			return result{"status": "cut"}
		}
		got["wire"] = wire.String()
		if p.options["@idle"] == "" {
			return got
		}
	}
	if _, err := io.Copy(io.Discard, c); os.IsTimeout(err) {
		return result{"status": "timeout"}
	}
	got["connection"] = "closed"
	return got
}

func (r trial) clientTLS(p probe) *tls.Config {
	c := &tls.Config{ServerName: cmp.Or(p.sni, p.host), InsecureSkipVerify: true}
	if p.cert != "" {
		c.Certificates = []tls.Certificate{r.ca.Issue(time.Hour, p.cert).TLS()}
	}
	if p.options["@tls12"] != "" {
		c.MaxVersion = tls.VersionTLS12
	}
	if p.options["@alpn"] != "" {
		c.NextProtos = []string{"h2", "http/1.1"}
	}
	return c
}
