#!/bin/bash
# cilium/ebpf probes the kernel's features once per process. An expert expects that a probe which fails for lack of
# privileges is repeated later. But the probe for object names takes every error for "not supported", and the library
# remembers that. If one call is made without CAP_BPF, all later maps and programs are created without their names, and
# no error says so. A process that raises its capabilities only when it needs them then shows anonymous programs in
# bpftool, and code that finds its objects by name finds none.
#
# Output with github.com/cilium/ebpf v0.22.0 and kernel.unprivileged_bpf_disabled=2, which is Debian's default:
#   first call denied false: the map is named "counters"
#   first call denied true: the map is named ""
#
# Needs go and root.
set -euo pipefail
if [ "$(cat /proc/sys/kernel/unprivileged_bpf_disabled)" = 0 ]; then
    echo "This kernel permits BPF without privileges, so it denies no probe." >&2
    exit 77
fi
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"fmt"
	"os"
	"syscall"

	"github.com/cilium/ebpf"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	spec := &ebpf.MapSpec{Name: "counters", Type: ebpf.Array, KeySize: 4, ValueSize: 4, MaxEntries: 1}
	denied := false
	if len(os.Args) > 1 {
		check(syscall.Seteuid(65534))
		_, err := ebpf.NewMap(spec)
		denied = err != nil
		check(syscall.Seteuid(0))
	}
	m, err := ebpf.NewMap(spec)
	check(err)
	info, err := m.Info()
	check(err)
	fmt.Printf("first call denied %v: the map is named %q\n", denied, info.Name)
}
GO
go mod init finding 2>/dev/null
go get github.com/cilium/ebpf@v0.22.0 2>/dev/null
go build -mod=mod -o finding .
seen=$(./finding && ./finding unprivileged)
echo "$seen"
[ "$seen" = 'first call denied false: the map is named "counters"
first call denied true: the map is named ""' ]
