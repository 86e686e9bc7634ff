package worker

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// needLandlock returns the version of the ABI.
func needLandlock(t *testing.T) int {
	abi, err := landlockABI()
	if err != nil {
		t.Skip("needs Landlock:", err)
	}
	return abi
}

func mustRestrict(t *testing.T, err error) {
	if errors.Is(err, errCgo) {
		t.Skip(err)
	} else if err != nil {
		t.Fatal(err)
	}
}

func TestAWorkerOpensOnlyPublicFilesOfTheSystem(t *testing.T) {
	needLandlock(t)
	for name, restrict := range map[string]func() error{
		"this kernel":   func() error { return confine(Grants{}, saveResolver(hostsFile, resolverFile)) },
		"the first ABI": func() error { return restrictFiles(1, Grants{}) },
	} {
		t.Run(name, func(t *testing.T) {
			if dir := inOwnProcess(t); dir != "" {
				checkFileAccess(t, dir, restrict)
			}
		})
	}
}

func checkFileAccess(t *testing.T, dir string, restrict func() error) {
	own, other := filepath.Join(dir, "own"), fmt.Sprintf("/proc/%d/", os.Getppid())
	if err := os.WriteFile(own, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	needed := []string{"/proc/self/cgroup", "/proc/net/sockstat", "/proc/sys/net/ipv4/tcp_mem", hostsFile, resolverFile}
	needed = slices.DeleteFunc(needed, isDenied)
	_, noZones := os.Stat("/usr/share/zoneinfo/Asia/Tokyo")
	_, noCAs := os.Stat("/etc/ssl/certs/ca-certificates.crt")

	runtime.LockOSThread() // the rules must reach a thread that exists already
	done := make(chan error)
	go func() { done <- restrict() }()
	mustRestrict(t, <-done)

	for _, path := range []string{own, dir, "/etc/passwd", "/proc", "/proc/self/root" + own, other +
		"mem", other + "cmdline", other + "fd/1"} {
		if !isDenied(path) {
			t.Errorf("%s is readable", path)
		}
	}
	for change, err := range map[string]error{
		"write": os.WriteFile(own, nil, 0), "create": os.WriteFile(own+"2", nil, 0), "mkdir": os.Mkdir(own+"3", 0),
		"rename": os.Rename(own, own+"4"), "remove": os.Remove(own),
	} {
		if !errors.Is(err, os.ErrPermission) {
			t.Errorf("%s: got %v, want a denial", change, err)
		}
	}
	if i := slices.IndexFunc(needed, isDenied); i >= 0 {
		t.Errorf("%s is denied", needed[i])
	}
	if _, err := time.LoadLocation("Asia/Tokyo"); err != nil && noZones == nil {
		t.Error(err)
	}
	if pool, err := x509.SystemCertPool(); noCAs == nil && (err != nil || pool.Equal(x509.NewCertPool())) {
		t.Errorf("no CAs of the system: %v", err)
	}
}

func TestAWorkerResolvesNamesAfterItHasLostTheFilesOfTheResolver(t *testing.T) {
	abi, dir := needLandlock(t), inOwnProcess(t)
	if dir == "" {
		return
	}
	hosts, config := filepath.Join(dir, "hosts"), filepath.Join(dir, "resolv.conf")
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	err = errors.Join(err, os.WriteFile(hosts, []byte("192.0.2.1 first Logs # collector\n2001:db8::1 six\n"), 0o600),
		os.WriteFile(config, []byte("nameserver 127.0.0.1\nsearch a.test b.test\n"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	go dns.ActivateAndServe(nil, socket, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		if q := query.Question[0]; q.Name != "collector.b.test." {
			reply.Rcode = dns.RcodeNameError
		} else if q.Qtype == dns.TypeA {
			record, _ := dns.NewRR(q.Name + " A 192.0.2.2")
			reply.Answer = []dns.RR{record}
		}
		w.WriteMsg(reply)
	}))
	saved := saveResolver(hosts, config)
	_, port, _ := net.SplitHostPort(socket.LocalAddr().String())
	saved.current().config.Port = port
	mustRestrict(t, restrictFiles(abi, Grants{}))

	resolver := net.Resolver{PreferGo: true, Dial: saved.dial}
	for name, want := range map[string][]string{"logs": {"192.0.2.1"}, "six": {"2001:db8::1"}, "collector": {"192.0.2.2"}, "unknown": nil} {
		if got, err := resolver.LookupHost(t.Context(), name); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, want)
		}
	}
	saved.use(control.ResolverFiles{ResolvConf: []byte("search test\n")})
	saved.current().config.Port = port
	if got, err := resolver.LookupHost(t.Context(), "collector.b"); len(got) != 1 {
		t.Errorf("with another search domain: got %v, %v", got, err)
	}
}
