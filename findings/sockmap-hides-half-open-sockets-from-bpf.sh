#!/bin/bash
# The BPF helper skc_to_tcp_request_sock casts a socket to a request socket, which is a half-open connection. An expert
# expects it to succeed for each TCP socket in the state NEW_SYN_RECV. But it returns NULL if the listener is in a
# SOCKMAP, where a program of type sk_lookup needs it. The map replaces the listener's struct proto, the request socket
# copies that pointer, and the helper compares it with tcp_prot. A program that reads the sequence numbers of a
# handshake thus works in a test with a plain listener, and silently reads none beside sk_lookup.
#
# Output with Linux 6.18 and github.com/cilium/ebpf v0.22.0:
#   listener in a SOCKMAP false: half-open, and the cast succeeds
#   listener in a SOCKMAP true: half-open, but the cast returns NULL
#
# Needs go, iproute2 and root.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"fmt"
	"math/bits"
	"syscall"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func bound(port uint16) int {
	fd := must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0))
	check(syscall.Bind(fd, loopback(port)))
	return fd
}

func loopback(port uint16) syscall.Sockaddr {
	return &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: int(port)}
}

var results = []string{"not half-open", "half-open, but the cast returns NULL", "half-open, and the cast succeeds"}

// examine looks up the server's socket of a connection, and tries the cast.
func examine(client, server uint16) string {
	const address, newSynRecv, stateOffset = 0x0100007f, 12, 72
	program := must(ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.XDP, License: "GPL", Instructions: asm.Instructions{
		asm.StoreImm(asm.RFP, -16, address, asm.Word),
		asm.StoreImm(asm.RFP, -12, address, asm.Word),
		asm.StoreImm(asm.RFP, -8, int64(bits.ReverseBytes16(client)), asm.Half),
		asm.StoreImm(asm.RFP, -6, int64(bits.ReverseBytes16(server)), asm.Half),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, -16),
		asm.Mov.Imm(asm.R3, 12),
		asm.Mov.Imm(asm.R4, -1), // BPF_F_CURRENT_NETNS
		asm.Mov.Imm(asm.R5, 0),
		asm.FnSkcLookupTcp.Call(),
		asm.Mov.Imm(asm.R7, 0),
		asm.JEq.Imm(asm.R0, 0, "return"),
		asm.Mov.Reg(asm.R6, asm.R0),
		asm.LoadMem(asm.R1, asm.R6, stateOffset, asm.Word),
		asm.JNE.Imm(asm.R1, newSynRecv, "release"),
		asm.Mov.Imm(asm.R7, 1),
		asm.Mov.Reg(asm.R1, asm.R6),
		asm.FnSkcToTcpRequestSock.Call(),
		asm.JEq.Imm(asm.R0, 0, "release"),
		asm.Mov.Imm(asm.R7, 2),
		asm.Mov.Reg(asm.R1, asm.R6).WithSymbol("release"),
		asm.FnSkRelease.Call(),
		asm.Mov.Reg(asm.R0, asm.R7).WithSymbol("return"),
		asm.Return(),
	}}))
	return results[must(program.Run(&ebpf.RunOptions{Data: make([]byte, 64)}))]
}

func main() {
	sockets := must(ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.SockMap, KeySize: 4, ValueSize: 8, MaxEntries: 1}))
	defer sockets.Close()
	for i, inMap := range []bool{false, true} {
		client, server := uint16(4001+i), uint16(8001+i)
		listener := bound(server)
		// With this option, the server's socket stays half-open until the client sends data.
		check(syscall.SetsockoptInt(listener, syscall.IPPROTO_TCP, syscall.TCP_DEFER_ACCEPT, 30))
		check(syscall.Listen(listener, 8))
		if inMap {
			check(sockets.Put(uint32(0), uint64(listener)))
		}
		check(syscall.Connect(bound(client), loopback(server)))
		fmt.Printf("listener in a SOCKMAP %v: %s\n", inMap, examine(client, server))
	}
}
GO
go mod init finding 2>/dev/null
go get github.com/cilium/ebpf@v0.22.0 2>/dev/null
go build -mod=mod -o finding .
seen=$(unshare -n sh -c 'ip link set lo up && ./finding')
echo "$seen"
[ "$seen" = 'listener in a SOCKMAP false: half-open, and the cast succeeds
listener in a SOCKMAP true: half-open, but the cast returns NULL' ]
