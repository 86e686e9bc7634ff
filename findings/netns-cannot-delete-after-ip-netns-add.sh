#!/bin/bash
# vishvananda/netns creates named namespaces in /run/netns, where ip netns lists and enters them. An expert
# expects that both can be used side by side. But the first `ip netns add` after a boot mounts the directory
# onto itself, and hides the mounts that the library has made before. Then neither the library nor ip can delete
# these namespaces. In the other order everything works, so only freshly booted hosts, such as CI runners, fail.
# Versions: vishvananda/netns 0.0.5, iproute2 6.1. Output:
#   ip first: <nil>
#   library first: remove /run/netns/library: device or resource busy
# Needs go, ip and root. The mounts of the host stay as they are.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0

cat >main.go <<'GO'
package main

import (
	"fmt"
	"log"
	"os/exec"
	"runtime"

	"github.com/vishvananda/netns"
)

func main() {
	runtime.LockOSThread()
	if _, err := netns.NewNamed("library"); err != nil {
		log.Fatal(err)
	}
	if err := exec.Command("ip", "netns", "add", "later").Run(); err != nil {
		log.Fatal(err)
	}
	fmt.Println(netns.DeleteNamed("library"))
}
GO
go mod init finding 2>/dev/null
go get github.com/vishvananda/netns@v0.0.5 2>/dev/null
go build -o library .

booted() { unshare --mount sh -ec "mount -t tmpfs none /run; $1"; }
seen="ip first: $(booted 'ip netns add earlier; ./library')
library first: $(booted './library; ! ip netns delete library 2>/dev/null')"
echo "$seen"
[ "$seen" = "ip first: <nil>
library first: remove /run/netns/library: device or resource busy" ]
