package docs_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// routerSteps runs the configurations of guides/bgp.md: lbd on edge-1 announces the VIPs to BIRD or
// FRR on the router. Both get a password and IPv6 as well, and BFD every 800 ms, because a busy host can pause for longer
// than the guide's timers allow; the suite edge-bgp has those. Each step prints ok or FAIL.
const routerSteps = `
for n in tor:1 edge-1:11; do ip -n ${n%%:*} addr add 2001:db8::${n#*:}/64 dev eth0 nodad; done
ip -n tor route del 192.0.2.10/32
on edge-1 bash -c 'umask 077; lbctl cluster key new >/etc/lbd/cluster.key; echo secret >/etc/lbd/tor.key'
cat >"$root/announce" <<'CONF'
%[1]sCONF
sed -i 's/bfd: true/&, password_file: \/etc\/lbd\/tor.key/' "$root/announce"
sed '/^listeners:/a\  web6: { bind: "[2001:db8:1::10]:80" }' "$REPO/examples/cluster.yaml" | cat - "$root/announce" >"$root/lbd.yaml"
cat >"$root/router" <<'CONF'
%[2]sCONF
sed -i 's/bfd { }/bfd { interface "*" { interval 800 ms; }; }/; s/-interval 200/-interval 800/' "$root/router"
%[3]s
on edge-1 start-lbd /lbd.yaml || echo "FAIL start"
routes() { { ip -n tor route show proto %[4]s; ip -n tor -6 route show proto %[4]s; } | grep -cE '^(192.0.2.10|2001:db8:1::10) '; }
becomes() { # COUNT WHAT
	for i in $(seq 600); do
		[ "$(routes)" = "$1" ] && { echo "ok $2"; return; }
		sleep 0.1
	done
	echo "FAIL $2: $(routes) routes, want $1"; on edge-1 lbctl status | tail -12; tail -3 "$root/var/log/lbd/log"
}
becomes 2 "announced, over a session with a password"
for i in $(seq 100); do on edge-1 lbctl status | grep -q '10.0.0.1 .* up ' && break; sleep 0.1; done
on edge-1 lbctl status | grep -q '10.0.0.1 .* up ' && echo "ok BFD is up" || { echo "FAIL BFD is not up"; on edge-1 lbctl status | tail -8; }
ip -n tor -o monitor route >"$root/changes" & monitor=$!
for i in $(seq %[5]d); do on edge-1 lbctl upgrade --wait >"$root/said" 2>&1 || { echo "FAIL upgrade $i"; cat "$root/said"; }; done
sleep 1
kill $monitor
changes=$(grep -E '192.0.2.10|2001:db8:1::10' "$root/changes" | tr '\n' ' ')
[ -z "$changes" ] || echo "FAIL a route changed during upgrades: $changes"
[ -z "$changes" ] && [ "$(routes)" = 2 ] && echo "ok the routes stay during upgrades"
on edge-1 lbctl node drain >/dev/null
becomes 0 "withdrawn while the node drains"
on edge-1 lbctl node undrain >/dev/null
becomes 2 "announced again"
for i in $(seq 100); do on edge-1 lbctl status | grep -q '10.0.0.1 .* up ' && break; sleep 0.1; done
ip link set to-edge-1 down # the node loses power: no packet tells the router
begin=$(date +%%s%%3N)
becomes 0 "removed after a failure of the node"
took=$(($(date +%%s%%3N) - begin))
[ $took -lt 5000 ] && echo "ok detected in time" || echo "FAIL the router needed $took ms, want 2400 ms and the delay of a busy host"
echo "note the router removed the routes after $took ms"
ip link set to-edge-1 up
becomes 2 "announced when the link is back"
ip link set to-edge-1 down # at once, when BFD had the least time to come up
becomes 0 "removed after the next failure"
`

// routerStarts starts a router in the namespace tor with the configuration in $root/router.
var routerStarts = map[string]struct{ start, protocol string }{
	"bird": {`sed -i 's/^  bfd on;/&\n  password "secret";\n  ipv6 { import all; export none; };/; $a protocol kernel { ipv6 { export all; }; }' "$root/router"
mkdir -p "$root/run/bird"; on tor bird -c /router`, "bird"},
	"frr": {`sed -i 's/^ neighbor nodes bfd.*/&\n neighbor nodes password secret/; s/^route-map none deny 10/route-map all permit 10\nexit\n&/; s/^ address-family ipv4 unicast/ address-family ipv6 unicast\n  neighbor nodes activate\n  neighbor nodes route-map all in\n  neighbor nodes route-map none out\n exit-address-family\n&/' "$root/router"
install -d -o frr -g frr "$root/run/frr" "$root/etc/frr"; cp "$root/router" "$root/etc/frr/frr.conf"
rm -f "$root"/etc/frr/{vtysh,daemons}*; touch "$root/etc/frr/vtysh.conf"
for daemon in zebra bfdd bgpd; do on tor /usr/lib/frr/$daemon -d >/dev/null 2>&1 || echo "FAIL $daemon"; done
sleep 1; on tor vtysh -b >/dev/null 2>&1`, "bgp"},
}

func TestAVIPIsAnnouncedWhileTheNodeIsReady(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "the tests of package bgp")
	upgrades := testenv.Amount(5, 2)
	for router, r := range routerStarts {
		t.Run(router, func(t *testing.T) {
			t.Parallel()
			needs(t, routers[router][0])
			var settings, config string
			for _, b := range blocks(t, "guides/bgp.md") {
				switch {
				case b.runBy != "":
					settings = b.text
				case b.language == router:
					config = b.text
				}
			}
			if settings == "" || config == "" {
				t.Fatal("the page has no settings for lbd or no configuration for the router")
			}
			ok, lines := inWorld(t, fmt.Sprintf(routerSteps, settings, config, r.start, r.protocol, upgrades))
			failed := 0
			for _, line := range lines {
				if strings.HasPrefix(line, "note ") {
					t.Log(line)
				} else {
					failed++
				}
			}
			if ok != 9 || failed > 0 {
				t.Errorf("%d of 9 steps passed:\n%s", ok, strings.Join(lines, "\n"))
			}
		})
	}
}
