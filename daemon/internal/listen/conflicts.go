package listen

import (
	"bufio"
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// listening is a row of /proc/net/tcp or udp, for a socket that serves new clients.
type listening struct {
	addr  netip.AddrPort
	inode uint64
}

// These are socket states as /proc/net/tcp and /proc/net/udp show them.
const (
	stateListen      = "0A" // TCP
	stateUnconnected = "07" // UDP
)

// conflicts returns the listening sockets that prevent a bind.
func conflicts(name Endpoint) []listening {
	var out []listening
	tables, state := []string{"/proc/net/tcp", "/proc/net/tcp6"}, stateListen
	if name.Datagrams {
		tables, state = []string{"/proc/net/udp", "/proc/net/udp6"}, stateUnconnected
	}
	for _, table := range tables {
		for _, l := range listeners(table, state) {
			if l.addr.Port() == name.Bind.Port() && Overlap(l.addr.Addr(), name.Bind.Addr()) {
				out = append(out, l)
			}
		}
	}
	return out
}

// Overlap reports whether a socket bound to a and a socket bound to b could both match the same packet. [::] also
// matches IPv4.
func Overlap(a, b netip.Addr) bool {
	a, b = a.Unmap(), b.Unmap()
	switch {
	case a == b:
		return true
	case a.IsUnspecified() && (a.Is6() || b.Is4()):
		return true
	case b.IsUnspecified() && (b.Is6() || a.Is4()):
		return true
	}
	return false
}

// onlyOurs reports whether all the sockets that conflict with the endpoint belong to this node.
func onlyOurs(name Endpoint, ours map[uint64]bool) bool {
	found := conflicts(name)
	for _, l := range found {
		if !ours[l.inode] {
			return false
		}
	}
	return len(found) > 0
}

// portOwners returns the names of the processes that listen on the address, as far as /proc
// shows them.
func portOwners(name Endpoint) string {
	inodes := map[string]bool{}
	for _, l := range conflicts(name) {
		inodes["socket:["+strconv.FormatUint(l.inode, 10)+"]"] = true
	}
	if len(inodes) == 0 {
		return ""
	}
	var names []string
	links, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	for _, link := range links {
		target, err := os.Readlink(link)
		if err != nil || !inodes[target] {
			continue
		}
		if who := nameOf(strings.Split(link, "/")[2]); !slices.Contains(names, who) {
			names = append(names, who)
		}
	}
	const most = 3
	if len(names) > most {
		names = append(names[:most], fmt.Sprintf("%d more", len(names)-most))
	}
	return strings.Join(names, ", ")
}

func nameOf(pid string) string {
	comm, err := os.ReadFile("/proc/" + pid + "/comm")
	if err != nil {
		return "pid " + pid
	}
	return strings.TrimSpace(string(comm)) + " (pid " + pid + ")"
}

// listeners reads a table such as /proc/net/tcp, and returns the sockets that are in the given state.
func listeners(table, state string) []listening {
	f, err := os.Open(table)
	if err != nil {
		return nil
	}
	defer f.Close()
	var out []listening
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		f := strings.Fields(lines.Text())
		if len(f) < 10 || f[3] != state {
			continue
		}
		addr, ok := hexAddr(f[1])
		inode, err := strconv.ParseUint(f[9], 10, 64)
		if ok && err == nil {
			out = append(out, listening{addr, inode})
		}
	}
	return out
}

// hexAddr parses "0100007F:1F90": the address in 32-bit words of the machine's byte order
// (little-endian on all supported machines), and the port as a number.
func hexAddr(s string) (netip.AddrPort, bool) {
	host, port, ok := strings.Cut(s, ":")
	raw, err := hex.DecodeString(host)
	n, err2 := strconv.ParseUint(port, 16, 16)
	if !ok || err != nil || err2 != nil || len(raw)%4 != 0 {
		return netip.AddrPort{}, false
	}
	for i := 0; i < len(raw); i += 4 {
		slices.Reverse(raw[i : i+4])
	}
	addr, ok := netip.AddrFromSlice(raw)
	return netip.AddrPortFrom(addr, uint16(n)), ok
}
