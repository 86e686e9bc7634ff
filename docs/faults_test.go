package docs_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// faults cause the problems in the table of guides/troubleshooting.md. Each of them
// configures edge-1 by `lbd FILE`, whose standard input follows the common part of the file.
var faults = map[string]string{
	"the passwords of a router and of lbd differ": `
echo wrong >"$root/etc/lbd/tor.key"
lbd <<<'announce: { bgp: { as: 65011, peers: [{ address: 10.0.0.1, as: 65000, password_file: /etc/lbd/tor.key }] } }'`,
	"the router has another AS for this node": `
echo secret >"$root/etc/lbd/tor.key"
lbd <<<'announce: { bgp: { as: 65012, peers: [{ address: 10.0.0.1, as: 65000, password_file: /etc/lbd/tor.key }] } }'`,
	"the configuration has another AS for the router": `
echo secret >"$root/etc/lbd/tor.key"
lbd <<<'announce: { bgp: { as: 65011, peers: [{ address: 10.0.0.1, as: 65001, password_file: /etc/lbd/tor.key }] } }'`,
	"the router does not run BGP": `
lbd <<<'announce: { bgp: { as: 65011, peers: [{ address: 10.0.1.1, as: 65000 }] } }'`,
	"the router does not use BFD": `
echo secret >"$root/etc/lbd/tor.key"
lbd <<<'announce: { bgp: { as: 65011, peers: [{ address: 10.0.0.1, as: 65000, password_file: /etc/lbd/tor.key, bfd: true }] } }'`,
	"another host has the VIP": `
ip -n servers addr add 10.0.9.9/32 dev eth0
lbd <<<'announce: { l2: { interfaces: [eth0] } }'`,
	"the CA is unreachable": `
lbd <<<'acme: { directory: "https://10.0.1.9:14000/dir" }'`,
	"a firewall closes port 80 to the CA": `
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=ca -addext subjectAltName=IP:10.0.1.7 -keyout "$root/ca.key" -out "$root/ca.pem" 2>/dev/null
echo '{"pebble": {"listenAddress": "10.0.1.7:14000", "managementListenAddress": "10.0.1.7:15000", "certificate": "/ca.pem", "privateKey": "/ca.key", "httpPort": 80, "tlsPort": 443}}' >"$root/pebble.json"
on servers pebble-challtestsrv -defaultIPv4 10.0.1.2 -defaultIPv6 "" -dnsserver 10.0.1.7:53 -management 10.0.1.7:8055 -doh "" -http01 "" -https01 "" -tlsalpn01 "" >/dev/null 2>&1 &
on servers pebble -config /pebble.json -dnsserver 10.0.1.7:53 >/dev/null 2>&1 &
for i in $(seq 300); do on servers bash -c ': </dev/tcp/10.0.1.7/14000' 2>/dev/null && break; sleep 0.1; done
lbd <<<'acme: { directory: "https://10.0.1.7:14000/dir", ca: /ca.pem }'`,
	"the cluster keys of two nodes differ": `
on edge-1 bash -c 'umask 077; lbctl cluster key new >/etc/lbd/cluster.key; lbctl cluster key new >/etc/lbd/other.key'
echo 'cluster: { bind: "10.0.0.12:7946", join: ["10.0.0.11:7946"], key_file: /etc/lbd/other.key }
node: { name: edge-2, data_dir: /var/lib/lbd-2, run_dir: /run/lbd-2 }' >"$root/edge-2.yaml"
on edge-2 setsid lbd run -c /edge-2.yaml >/dev/null 2>&1 &
lbd <<<'cluster: { bind: "10.0.0.11:7946", join: ["10.0.0.12:7946"], key_file: /etc/lbd/cluster.key }'`,
}

// faultSteps defines the common parts. The router requires a password and does not use BFD.
const faultSteps = `
cat >"$root/router" <<'CONF'
router id 10.0.0.1;
protocol device { }
protocol bgp edge { local 10.0.0.1 as 65000; neighbor 10.0.0.11 as 65011; password "secret"; passive; error wait time 1, 2; ipv4 { import all; export none; }; }
CONF
mkdir -p "$root/run/bird"; on tor bird -c /router
lbd() {
	{ cat; cat <<'CONF'
node: { name: edge-1 }
listeners:
  web: { bind: "10.0.9.9:80" }
  tls: { bind: "10.0.9.9:443", protocol: https, tls: { certificates: [CERTIFICATE] } }
routes: [{ pool: shop }]
pools: { shop: { backends: ["10.0.1.1:8080"] } }
CONF
	} >"$root/lbd.yaml"
	if grep -q ^acme "$root/lbd.yaml"; then sed -i 's/CERTIFICATE/{ acme: [shop.example] }/' "$root/lbd.yaml"; else sed -i '/CERTIFICATE/d' "$root/lbd.yaml"; fi
	on edge-1 start-lbd /lbd.yaml
}
reports() { # FAULT TEXT FIX
	for i in $(seq 300); do
		on edge-1 lbctl status >"$root/said" 2>&1
		grep -qF -- "$2" "$root/said" && grep -qF -- "$3" "$root/said" && { echo "ok $1"; return; }
		sleep 0.2
	done
	echo "FAIL $1: want '$2' with '$3':"; grep -A1 problem "$root/said"
}
`

func TestTheStatusExplainsFaults(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "the tests of BGP, ACME and gossip")
	needs(t, "bird", "pebble", "pebble-challtestsrv", "openssl")
	page, err := os.ReadFile("guides/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(page), "<!-- checked by: TestTheStatusExplainsFaults -->\n| fault | problem | fix |\n|---|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	rows := strings.Split(table, "\n")
	if len(rows) != len(faults) {
		t.Errorf("the table has %d rows, and the test %d faults", len(rows), len(faults))
	}
	for part := range slices.Chunk(rows, 3) { // each world has a time limit
		script := faultSteps
		for _, row := range part {
			cells := strings.Split(strings.Trim(row, "| "), " | ")
			if len(cells) != 3 || faults[cells[0]] == "" {
				t.Fatalf("no fault for the row %q", row)
			}
			script += fmt.Sprintf("%s\nreports '%s'\n", faults[cells[0]], strings.Join(cells, "' '"))
		}
		ok, failures := inWorld(t, script)
		if ok != len(part) || len(failures) > 0 {
			t.Errorf("%d of %d faults are explained:\n%s", ok, len(part), strings.Join(failures, "\n"))
		}
	}
}
