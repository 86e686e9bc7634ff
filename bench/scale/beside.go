package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// besideOthers measures changes of one route and one backend beside n pools, n certificates in files, and a file with n networks.
func (b *bench) besideOthers(binary, against string, n int) (rows []row) {
	dir, err := os.MkdirTemp("", "scale-certificates-")
	b.note(err)
	defer os.RemoveAll(dir)
	var pools, certificates, networks strings.Builder
	certificates.WriteString("  tls:\n    bind: \"127.0.0.1:{h2}\"\n    protocol: https\n    tls:\n      certificates:\n")
	ca := certtest.New("scale")
	for i := 0; i < n && b.err == nil; i++ {
		if i > 0 { // the first one is app
			fmt.Fprintf(&pools, "  pool-%d:\n    backends: [\"10.0.%d.%d:80\"]\n", i, i/250%250, 1+i%250)
		}
		fmt.Fprintf(&networks, "%d.%d.%d.0/24\n", 11+i>>16, i>>8&255, i&255)
		name := fmt.Sprintf("site-%d.example", i)
		b.note(ca.Issue(30*24*time.Hour, name, name).Write(dir, name))
		fmt.Fprintf(&certificates, "        - { cert: %[1]s.pem, key: %[1]s.key }\n", filepath.Join(dir, name))
	}
	list := filepath.Join(dir, "networks")
	b.note(os.WriteFile(list, []byte(networks.String()), 0o644))
	for _, c := range []struct{ what, listeners, pools string }{{"pools", "", pools.String()},
		{"certificates", certificates.String(), ""},
		{"listed networks", `  guarded: { bind: "127.0.0.1:{h2}", filters: [access: { deny: [{ file: "` + list + `" }] }] }` + "\n", ""}} {
		text := "listeners:\n  web: { bind: \"127.0.0.1:{port}\" }\n" + c.listeners +
			"pools:\n" + c.pools + "  app: { backends: [\"{origin}\"] }\nroutes:\n" + routesOf(lbdRoute, 1)
		now, old := b.changesOf(binary, text), costs{}
		if against != "" {
			old = b.changesOf(against, text)
		}
		rows = append(rows,
			row{"one new route beside as many " + c.what, now.reload, old.reload, driver.AgainstTarget},
			row{"backend add beside as many " + c.what, now.add, old.add, driver.AgainstTarget})
	}
	return rows
}

func (b *bench) changesOf(binary, text string) (c costs) {
	r := b.start(rig.LBDAt(binary, rig.LBD(text).Config))
	if r == nil {
		return c
	}
	defer r.Stop()
	b.note(awaitHost(r, "site-0.v0.example"))
	time.Sleep(releaseTime) // also for the first checks of the files
	admin := adminOf(r)
	c.reload = b.newRoute(r, lbdRoute, func() error { return admin.Change("/v1/config/reload", "") })
	c.add = b.addBackend(r)
	return c
}
