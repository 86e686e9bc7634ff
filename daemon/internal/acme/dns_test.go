package acme

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/daemon/internal/acme/acmetest"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

const tsigSecret = "c2VjcmV0IG9mIHRoZSB0ZXN0IGZvciB1cGRhdGVz"

// zones are those of the name server. Only own.example and auth.example accept updates.
var zones = map[string]string{
	"own.example":  "www A 127.0.0.2\n*.wild CNAME elsewhere.customer.example.\n_acme-challenge.moved CNAME moved.auth.example.",
	"auth.example": "first CNAME second",
	"customer.example": "@ A 127.0.0.1\n_acme-challenge.shop CNAME first.auth.example.\n_acme-challenge.lost CNAME lost\n" +
		"_acme-challenge.loop CNAME _acme-challenge.loop",
}

// startBIND runs a name server, and returns its address. It has a key for each algorithm, with that name.
func startBIND(t *testing.T) string {
	t.Helper()
	if _, err := exec.LookPath("named"); err != nil {
		t.Skip("needs BIND")
	}
	dir, port := t.TempDir(), porttest.Free(t)
	text := fmt.Sprintf(`options { directory %q; pid-file none; session-keyfile none; dnssec-validation no; notify no;
		forward only; forwarders { 127.0.0.1 port 1; }; # it follows aliases between its zones, and queries no other host
		listen-on port %d { 127.0.0.1; }; listen-on-v6 { none; }; }; controls { };`, dir, port)
	keys := ""
	for _, a := range append([]string{"hmac-md5"}, algorithms...) {
		text += fmt.Sprintf("key %s { algorithm %[1]s; secret %q; };\n", a, tsigSecret)
		keys += "key " + a + ";"
	}
	for zone, records := range zones {
		allowed := keys
		if zone == "customer.example" {
			allowed = "none;"
		}
		text += fmt.Sprintf("zone %q { type primary; file %[1]q; allow-update { %s }; };\n", zone, allowed)
		os.WriteFile(filepath.Join(dir, zone), []byte("$TTL 1\n@ SOA ns.test. h.test. 1 60 60 60 1\n@ NS ns.test.\n"+records+"\n"), 0o644)
	}
	os.WriteFile(filepath.Join(dir, "named.conf"), []byte(text), 0o644)
	var log acmetest.Log
	named := exec.CommandContext(t.Context(), "named", "-g", "-n", "1", "-c", filepath.Join(dir, "named.conf"))
	named.Stdout, named.Stderr = &log, &log
	if err := named.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { named.Wait() })
	if !poll.Until(patience, 20*time.Millisecond, func() bool { return log.Count(" running\n") > 0 }) {
		t.Fatalf("BIND does not start:\n%s", &log)
	}
	return fmt.Sprint("127.0.0.1:", port)
}

// newRackWithBIND returns a rack whose CA and nodes use BIND.
func newRackWithBIND(t *testing.T, certificates ...string) *rack {
	t.Helper()
	server := startBIND(t)
	r := newRackAt(t, acmetest.Ports{DNS: server}, "a.example")
	key := r.records + "/tsig.key"
	os.WriteFile(key, []byte(tsigSecret+"\n"), 0o600)
	r.acme = fmt.Sprintf(", dns: { wait: 0s, rfc2136: { server: %q, key: hmac-sha512, key_file: %s } }", server, key)
	r.configure(r.ca.Directory, certificates...)
	return r
}

// The CA cannot connect to www.own.example, and lbd cannot change the zone of customer.example.
func TestEachDomainOfACertificateGetsAChallengeThatWorks(t *testing.T) {
	t.Parallel()
	r := newRackWithBIND(t, `"*.own.example", own.example, www.own.example, customer.example, 127.0.0.1`,
		`"*.shop.customer.example", "*.moved.own.example", "*.wild.own.example"`)
	r.start("")
	r.until("the orders end", func() bool { return r.serving() || r.noted("certificate.failed") != nil })
	if failed := r.noted("certificate.failed"); failed != nil {
		t.Fatal(failed)
	}
	for _, name := range []string{"_acme-challenge.own.example.", "second.auth.example."} {
		if left := recordsOf[*dns.TXT](query(t.Context(), []string{r.ca.Resolver}, name, dns.TypeTXT, false), name); left != nil {
			t.Errorf("records stay: %v", left)
		}
	}
}

func TestAnAliasThatLeadsToNoWritableZoneIsNamed(t *testing.T) {
	t.Parallel()
	r := newRackWithBIND(t, `"*.lost.customer.example"`, `"*.loop.customer.example"`)
	r.start("")
	r.until("the orders fail", func() bool { return len(r.noted("certificate.failed")) == 2 })
	got := fmt.Sprint(r.noted("certificate.failed"))
	const lost = "alias (CNAME) _acme-challenge.lost.customer.example.: update lost.customer.example."
	for _, want := range []string{lost, "more than 7 aliases"} {
		if !strings.Contains(got, want) {
			t.Errorf("got %s, want %q in it", got, want)
		}
	}
}

func TestUpdatesAreSignedWithTheAlgorithmOfTheKey(t *testing.T) {
	t.Parallel()
	server := startBIND(t)
	m := New(Options{Dir: t.TempDir(), Read: func(secret string) ([]byte, error) { return []byte(secret), nil }})
	cases := map[config.DNSUpdate]string{
		{Key: "hmac-md5", Algorithm: "hmac-md5", KeyFile: tsigSecret}:     "<nil>",
		{Key: "hmac-md5", KeyFile: tsigSecret}:                            "set algorithm",
		{Key: "hmac-sha1", Algorithm: "hmac-sha256", KeyFile: tsigSecret}: "no key hmac-sha1 with hmac-sha256 (BADKEY)",
		{Key: "hmac-sha384", KeyFile: "b3RoZXI="}:                         "secret differs",
		{Key: "hmac-sha384", KeyFile: "key a {"}:                          "only the secret",
	}
	for _, a := range algorithms {
		cases[config.DNSUpdate{Key: a, KeyFile: tsigSecret}] = "<nil>"
	}
	for u, want := range cases {
		u.Server = server
		if err := m.updateRecord(t.Context(), &u, "a.own.example.", "a", true); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%+v: got %v, want %s", u, err, want)
		}
	}
}

// The program changes no zone that the CA sees.
func TestAFailedChallengeGetsItsAdviceAndTheNextAttemptAnotherType(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	os.WriteFile(r.records+"/dns-hook", []byte("#!/bin/sh\n"), 0o700)
	r.acme = ", dns: { wait: 0s, exec: dns-hook }"
	r.configure(r.ca.Directory, "a.example, b.example")
	r.start("")
	r.until("the order fails", func() bool { return len(r.noted("certificate.failed")) == 1 })
	if got := r.noted("certificate.failed")[0].Detail; !strings.Contains(got, "name servers return the TXT record _acme-challenge.") {
		t.Errorf("got %q", got)
	}
	r.clock.advance(61 * time.Second)
	r.until("both domains are verified by HTTP", r.serving)
}

func TestTheOrderOfChallengesDependsOnTheName(t *testing.T) {
	c := &config.Config{Listeners: []*config.Listener{{Protocol: config.ListenHTTP}, {TLS: &config.ServerTLS{}}}}
	rejected := map[string][]string{"closed.example": {"http-01", "dns-01"}}
	for name, want := range map[string]string{
		"a.example": "[dns-01 http-01 tls-alpn-01]", "*.a.example": "[dns-01]", "2001:db8::1": "[http-01 tls-alpn-01]",
		"closed.example": "[tls-alpn-01 http-01 dns-01]", "on-demand.example": "[http-01 dns-01 tls-alpn-01]",
	} {
		a := attempt{config: c, a: &config.ACMESettings{DNS: &config.ACMERecords{}}}
		a.state = order{Rejected: rejected, OnDemand: name == "on-demand.example"}
		if got := fmt.Sprint(a.challenges(name)); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}

func TestLetsEncryptGetsItsProfileForAddresses(t *testing.T) {
	public, private := &config.ACMESettings{Directory: "letsencrypt"}, &config.ACMESettings{Directory: "https://ca.example/directory"}
	got := []string{profile(public, []string{"a.example", "::1"}), profile(public, []string{"a.example"}),
		profile(private, []string{"::1"})}
	if !slices.Equal(got, []string{"shortlived", "", ""}) {
		t.Errorf("got %q", got)
	}
}

func TestAProgramCreatesDNSRecordsAtTheTargetOfAnAlias(t *testing.T) {
	t.Parallel()
	testenv.NeedPrograms(t, "curl")
	r := newRack(t, "a.example")
	log := r.records + "/log"
	script := "#!/bin/sh\necho \"$1 $2\" >>" + log + "\n[ $1 = remove ] || curl -sf http://" + r.ca.Admin +
		"/set-txt -d \"{\\\"host\\\":\\\"$2\\\",\\\"value\\\":\\\"$3\\\"}\"\n"
	os.WriteFile(r.records+"/dns-hook", []byte(script), 0o700)
	r.acme = ", dns: { wait: 0s, exec: dns-hook }"
	r.configure(r.ca.Directory, `"*.a.example"`)
	r.ca.DNS("set-cname", map[string]string{"host": "_acme-challenge.a.example.", "target": "a.auth.example."})
	r.start("")
	r.until("the certificate is issued", r.serving)
	if text, _ := os.ReadFile(log); strings.TrimSpace(string(text)) != "add a.auth.example.\nremove a.auth.example." {
		t.Errorf("the program ran with %q", text)
	}
}

func TestNoChildOfTheDNSProgramOutlivesIt(t *testing.T) {
	t.Parallel()
	for _, lbdStops := range []bool{true, false} {
		fifo := filepath.Join(t.TempDir(), "fifo")
		if err := syscall.Mkfifo(fifo, 0o600); err != nil {
			t.Fatal(err)
		}
		script := `exec >"$0" 2>&1; sleep 60 & echo`
		if lbdStops {
			script += "; wait"
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go runProgram(ctx, "sh", "-c", script, fifo)
		output, err := os.Open(fifo)
		if err != nil {
			t.Fatal(err)
		}
		defer output.Close()
		output.SetReadDeadline(time.Now().Add(30 * time.Second))
		output.Read(make([]byte, 1)) // the child has started
		if lbdStops {
			stop()
		}
		if _, err := io.ReadAll(output); err != nil {
			t.Errorf("%s: the child still has its output open: %v", script, err)
		}
	}
}

func TestAnAttemptHasTimeForTheLongestWaitAndEveryProgram(t *testing.T) {
	const names = 6
	a := &config.ACMESettings{DNS: &config.ACMERecords{Exec: "hook", Wait: time.Hour}}
	if got, steps := attemptTimeout(a, names), a.DNS.Wait+names*(2*programTimeout+pollFor); got <= steps {
		t.Errorf("an attempt has %v for steps of %v", got, steps)
	}
}

func TestTheNextAttemptRemovesARecordThatStayed(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	zone := t.TempDir()
	// The CA does not see this zone, so each attempt fails. The program can remove nothing until the file "works" exists.
	script := fmt.Sprintf("#!/bin/sh\ncd %s\nif [ $1 = add ]; then touch ./$3.txt; else [ -e works ] && rm ./$3.txt; fi\n", zone)
	os.WriteFile(r.records+"/dns-hook", []byte(script), 0o700)
	r.acme = ", dns: { wait: 0s, exec: dns-hook }"
	r.configure(r.ca.Directory, `"*.a.example"`)
	for attempt, want := range []int{1, 0} {
		r.start("")
		r.until("the order fails", func() bool { return len(r.noted("certificate.failed")) > attempt })
		r.kill("")
		if left, _ := filepath.Glob(zone + "/*.txt"); len(left) != want {
			t.Errorf("after attempt %d, the zone has %v", attempt+1, left)
		}
		os.WriteFile(zone+"/works", nil, 0o600)
		r.clock.advance(61 * time.Second)
	}
}
