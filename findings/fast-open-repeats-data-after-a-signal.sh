#!/usr/bin/env bash
# Linux 6.18 with Go 1.26 and golang.org/x/sys 0.49.0: if a handled signal arrives while a blocking
# sendmsg with MSG_FASTOPEN waits for the handshake, the server receives the data twice. The client
# makes one call, which reports success and the length of one copy. The data is already queued with
# the SYN when the kernel restarts the call.
#
# Output:
#   signal false: sent 6 bytes, received "order\n"
#   signal true: sent 6 bytes, received "order\norder\n"
#
# Needs go, ip, and root or user namespaces.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func socket() int {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	check(err)
	return fd
}

func main() {
	runtime.LockOSThread()
	thread := unix.Gettid()
	for i, signal := range []bool{false, true} {
		address := &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: 8000 + i}
		server, client := socket(), socket()
		check(unix.Bind(server, address))
		check(unix.Listen(server, 0))
		check(unix.Connect(socket(), address)) // fills the queue, so the next handshake takes 1 s
		time.AfterFunc(300*time.Millisecond, func() {
			if signal {
				check(unix.Tgkill(os.Getpid(), thread, unix.SIGCHLD))
			}
			unix.Accept(server)
		})
		n, err := unix.SendmsgN(client, []byte("order\n"), nil, address, unix.MSG_FASTOPEN)
		check(err)
		unix.Close(client)
		accepted, _, err := unix.Accept(server)
		check(err)
		got, _ := io.ReadAll(os.NewFile(uintptr(accepted), "accepted"))
		fmt.Printf("signal %t: sent %d bytes, received %q\n", signal, n, got)
	}
}
GO
go mod init finding 2>/dev/null
go get golang.org/x/sys@v0.49.0 2>/dev/null
go build -o finding .

# 5: clients send data in the SYN without a cookie from an earlier connection.
unshare -rn sh -c 'ip link set lo up && echo 5 >/proc/sys/net/ipv4/tcp_fastopen && timeout 30 ./finding' | tee seen
diff - seen <<'WANT'
signal false: sent 6 bytes, received "order\n"
signal true: sent 6 bytes, received "order\norder\n"
WANT
