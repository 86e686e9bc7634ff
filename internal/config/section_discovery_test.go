package config

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestTheNameAskedForVerifiesWhatItFinds(t *testing.T) {
	c, err := Parse([]byte(`pools: { app: { tls: {}, discover: { dns: "app.internal:443" } } }`), Options{Host: testHost})
	if err != nil {
		t.Fatal(err)
	}
	if got := c.Pool("app").TLS.ServerName; got != "app.internal" {
		t.Errorf("server name %q, want app.internal", got)
	}
}

func TestAFileOfBackendsReadsAsAPoolDoes(t *testing.T) {
	got, _, err := ParseBackends("f.yaml",
		[]byte("# two\n- \"10.0.0.1:80\"\n- { address: \"[::ffff:10.0.0.2]:80\", weight: 3, backup: true }\n"))
	want := []Backend{{Address: "10.0.0.1:80", Weight: 1}, {Address: "10.0.0.2:80", Weight: 3, Backup: true}}
	if err != nil || cmp.Diff(want, got) != "" {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	if got, _, err := ParseBackends("f.yaml", []byte(`["10.0.0.1:80"]`)); err != nil || len(got) != 1 {
		t.Errorf("JSON: %v, %v", got, err)
	}
	if got, _, err := ParseBackends("f.yaml", []byte("[]\n")); err != nil || len(got) != 0 {
		t.Errorf("no backends: %v, %v", got, err)
	}
	for _, c := range []struct{ name, text, want string }{
		{"an empty file", "# nothing\n", "f.yaml: LB1009 the file lists nothing\n     | write [] for no backends"},
		{"a mapping", "a: b\n",
			"f.yaml:1:1: LB1007 the file is a mapping; it must be a list\n   1 | a: b\n     | ^ begin each element with - "},
		{"a name", "- app:80\n",
			"f.yaml:1:3: LB1015 backend \"app:80\" has a host name, which a source cannot list\n   1 | - app:80\n     |   ^^^^^^ write its address, or list the name under backends of the pool"},
	} {
		_, skipped, err := ParseBackends("f.yaml", []byte(c.text))
		if skipped != nil {
			err = skipped
		}
		if err == nil || err.Error() != c.want {
			t.Errorf("%s:\n%v\nwant\n%s", c.name, err, c.want)
		}
	}
}

func TestUnusableEntriesOfAListAreSkipped(t *testing.T) {
	for entry, code := range map[string]string{
		`"app.internal:80"`: CodeAddress, `"10.0.0.3:0"`: CodeAddress, `"10.0.0.1:80"`: CodeBackendTwice, `null`: CodeEmpty,
		`{ weight: 2 }`: CodeMissing, `{ address: "10.0.0.2:80", weight: -1 }`: CodeRange,
		`{ address: "10.0.0.3:80", a: 1 }`: CodeUnknownKey,
	} {
		found, skipped, err := ParseBackends("f", []byte("- 10.0.0.1:80\n- "+entry+"\n- 10.0.0.2:80\n"))
		want := []Backend{{Address: "10.0.0.1:80", Weight: 1}, {Address: "10.0.0.2:80", Weight: 1}}
		if err != nil || cmp.Diff(want, found) != "" || len(skipped) != 1 || skipped[0].Code != code || skipped[0].Line != 2 {
			t.Errorf("%s: found %v, skipped %v, error %v", entry, found, skipped, err)
		}
	}
}

func TestASourceSelectsAUDPPortIfOnlyUDPServicesUseItsPool(t *testing.T) {
	c, err := Parse([]byte(`
fastpath: { interfaces: [eth0] }
services:
  logs: { bind: "192.0.2.1:514", protocol: udp, pool: logs }
  udp: { bind: "192.0.2.1:53", protocol: udp, pool: dns }
  tcp: { bind: "192.0.2.1:53", protocol: tcp, pool: dns }
pools: { logs: { discover: { kubernetes: a } }, dns: { discover: { kubernetes: a } } }`), Options{Host: testHost})
	if err != nil {
		t.Fatal(err)
	}
	if logs, dns := c.Pool("logs").Discover, c.Pool("dns").Discover; !logs.UDP || dns.UDP || logs.String() == dns.String() {
		t.Errorf("the sources are %q and %q", logs, dns)
	}
}

func TestASourceHasOneName(t *testing.T) {
	for want, text := range map[string]string{
		"consul web at http://a:1,http://b:1 with /t,/ca": `{ consul: web, url: ["http://a:1", "http://b:1"], token_file: /t, ca: /ca }`,
		"etcd /shop/":                                  `{ etcd: /shop/ }`,
		"kubernetes shop in prod port http":            `{ kubernetes: { service: shop, namespace: prod, port: http } }`,
		"docker edge.pool=shop in back port 80":        `{ docker: { label: edge.pool=shop, network: back, port: 80 } }`,
		"consul web tag prod,v2 in east":               `{ consul: { service: web, tag: [prod, v2], datacenter: east } }`,
		"dns app.internal:80":                          `{ dns: "app.internal:80" }`,
		"srv _http._tcp.x at 10.0.0.53:53,[fd00::1]:5": `{ srv: _http._tcp.x, servers: ["10.0.0.53:53", "[fd00::1]:5"] }`,
		"file /etc/lbd/app.yaml":                       `{ file: /etc/lbd/app.yaml }`,
	} {
		c, err := Parse([]byte("pools: { app: { discover: "+text+" } }"), Options{Host: testHost})
		if err != nil {
			t.Fatal(err)
		}
		if got := c.Pool("app").Discover.String(); got != want {
			t.Errorf("%s is called %q, want %q", text, got, want)
		}
	}
}

func TestBackendsMayHaveHostNames(t *testing.T) {
	for address, want := range map[string]string{
		"DB1:5432": "db1:5432", "localhost:80": "localhost:80", "a_b.example.:80": "a_b.example.:80", "1a.b2:80": "1a.b2:80",
		"10.0.0.300:80": "", "10.0.1:80": "", "7:80": "", "db:0": "", "db:http": "", "db": "", "a..b:80": "", "[db]:80": "",
	} {
		c, err := Parse([]byte(`pools: { app: { backends: ["10.0.0.1:80", "`+address+`"] } }`), Options{Host: testHost})
		if (err == nil) != (want != "") || err == nil && !cmp.Equal(c.Pool("app").Names, []string{want}) {
			t.Errorf("%s: want the name %q; error %v", address, want, err)
		}
	}
}
