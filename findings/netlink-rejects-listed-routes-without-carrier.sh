#!/bin/bash
# Programs that manage routes with vishvananda/netlink list a route, change a field, and write it back. An expert
# expects that this works whenever the kernel accepts the same route from "ip route replace". It fails with
# "invalid argument" while the interface has no carrier, and only for IPv4: RouteList copies the status bit
# RTNH_F_LINKDOWN into Route.Flags, and RouteReplace and RouteAdd send it as a setting. RouteDel accepts the bit.
# So a program that deletes a route to add it with another metric loses the route, exactly during the failure of
# a link that it should handle, and tests with working links pass.
# Versions: github.com/vishvananda/netlink 1.3.1, Linux 7.3. Needs go, ip, and root or user namespaces. Output:
#   carrier true, 198.51.100.0/24: replace <nil>, delete <nil>, add <nil>
#   carrier true, 2001:db8:1::/64: replace <nil>, delete <nil>, add <nil>
#   carrier false, 198.51.100.0/24: replace invalid argument, delete <nil>, add invalid argument
#   without the bit: add <nil>
#   carrier false, 2001:db8:1::/64: replace <nil>, delete <nil>, add <nil>
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0

cat >main.go <<'GO'
package main

import (
	"fmt"
	"os"
	"syscall"

	"github.com/vishvananda/netlink"
)

const linkDown = 16 // RTNH_F_LINKDOWN

func main() {
	routes, err := netlink.RouteList(nil, syscall.AF_UNSPEC)
	if err != nil {
		panic(err)
	}
	for _, route := range routes {
		if route.Gw == nil {
			continue
		}
		replaced, deleted, added := netlink.RouteReplace(&route), netlink.RouteDel(&route), netlink.RouteAdd(&route)
		fmt.Printf("carrier %s, %v: replace %v, delete %v, add %v\n", os.Args[1], route.Dst, replaced, deleted, added)
		if added != nil {
			route.Flags &^= linkDown
			fmt.Println("without the bit: add", netlink.RouteAdd(&route))
		}
	}
}
GO
go mod init example.org/finding 2>go.log
go get github.com/vishvananda/netlink@v1.3.1 2>>go.log
go build -o demo .

timeout 60 unshare -rn bash -e <<'NAMESPACE' | tee output
ip link add uplink up type veth peer name switch
ip link set switch up
ip address add 192.0.2.1/24 dev uplink
ip address add 2001:db8::1/64 dev uplink nodad
ip route add 198.51.100.0/24 via 192.0.2.2
ip route add 2001:db8:1::/64 via 2001:db8::2
while ip route | grep -q linkdown; do sleep 0.1; done
./demo true
ip link set switch down
until ip route | grep -q linkdown; do sleep 0.1; done
ip route replace 198.51.100.0/24 via 192.0.2.2
./demo false
NAMESPACE
[ "$(grep -c 'replace <nil>, delete <nil>, add <nil>' output)" = 3 ]
grep -q '^carrier false, 198.*replace invalid argument, delete <nil>, add invalid argument' output
grep -q '^without the bit: add <nil>' output
