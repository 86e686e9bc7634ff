package repo

import (
	"bytes"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/cirque-lb/lb"

// permittedImports lists, for each package of the product, the packages of the project that
// it may import, and the outside modules if these are limited as well. Every package imports
// only packages of lower levels, and none of its own level.
var permittedImports = map[string]struct {
	project []string
	outside []string // nil: any module
}{
	".": {outside: []string{}},

	"internal/steering": {project: []string{"."}, outside: []string{}},
	"internal/state":    {project: []string{"."}, outside: []string{}},
	"internal/stats":    {project: []string{"."}, outside: []string{}},
	"internal/api":      {project: []string{"."}, outside: []string{}},

	"config/internal/dnsname":  {},
	"config/internal/hint":     {},
	"config/internal/hosts":    {outside: []string{}},
	"config/internal/oneof":    {outside: []string{}},
	"config/internal/paths":    {outside: []string{}},
	"config/internal/scalar":   {},
	"config/placeholder":       {outside: []string{}},
	"config/internal/yamltext": {outside: []string{"github.com/goccy/go-yaml"}},
	"config": {project: []string{".", "config/internal/dnsname",
		"config/internal/hint", "config/internal/oneof", "config/internal/paths", "config/internal/yamltext",
		"config/internal/hosts", "config/internal/scalar", "config/placeholder", "internal/certdir", "internal/crl",
		"internal/netlist", "internal/syslog"}, outside: []string{"github.com/goccy/go-yaml"}},

	"config/diff": {project: []string{".", "config"}, outside: []string{}},

	"internal/retention":     {project: []string{"."}, outside: []string{}},
	"internal/netdev":        {outside: []string{"github.com/vishvananda/netlink", "golang.org/x/sys"}},
	"internal/netlist":       {outside: []string{}},
	"internal/certdir":       {outside: []string{}},
	"internal/crl":           {outside: []string{}},
	"internal/syslog":        {outside: []string{}},
	"internal/halfopen":      {outside: []string{}},
	"internal/pace":          {outside: []string{}},
	"internal/siphash":       {outside: []string{}},
	"internal/quicid":        {project: []string{"internal/siphash"}, outside: []string{}},
	"l4/flowsync":            {project: []string{".", "internal/pace"}, outside: []string{}},
	"l4/reuseport":           {project: []string{"bpf", "internal/quicid"}, outside: []string{"github.com/cilium/ebpf", "golang.org/x/sys"}},
	"bpf":                    {outside: []string{"github.com/cilium/ebpf"}},
	"bpf/gen":                {project: []string{"."}}, // runs in go generate only
	"l7/internal/loop":       {project: []string{"internal/pace", "internal/poison"}, outside: []string{"golang.org/x/sys"}},
	"l7/h1":                  {outside: []string{}},
	"l7/h2":                  {project: []string{"internal/poison"}, outside: []string{"golang.org/x/net/http2"}},
	"l7/h3":                  {project: []string{"l7/h2"}, outside: []string{"github.com/quic-go/qpack"}},
	"l7/internal/quic":       {project: []string{"internal/poison"}, outside: []string{"github.com/quic-go/quic-go", "golang.org/x/net", "golang.org/x/sys"}},
	"internal/discovered":    {project: []string{"config"}, outside: []string{}},
	"l7/internal/balance":    {outside: []string{}},
	"l7/internal/patterns":   {outside: []string{}},
	"l7/internal/cachedisk":  {outside: []string{"golang.org/x/sys"}},
	"l7/share":               {outside: []string{}},
	"l7/internal/quota":      {project: []string{"internal/siphash"}, outside: []string{"golang.org/x/sys"}},
	"l7/internal/cachestore": {project: []string{"internal/siphash", "l7/internal/cachedisk"}, outside: []string{"golang.org/x/sys"}},

	"announce/bfd": {project: []string{}, outside: []string{"golang.org/x/sys", "github.com/osrg/gobgp/v4/pkg/packet/bfd"}},
	"announce/bgp": {project: []string{".", "config", "announce/bfd"},
		outside: []string{"golang.org/x/net", "golang.org/x/sys", "github.com/osrg/gobgp/v4/pkg/packet/bgp"}},

	"l7/internal/httpcache": {project: []string{"l7/h1"}, outside: []string{}},

	"announce/l2": {project: []string{".", "internal/netdev"}, outside: []string{"golang.org/x/sys"}},
	"l4":          {project: []string{".", "bpf", "internal/netdev", "internal/quicid", "internal/siphash"}},
	"health":      {project: []string{".", "config", "health/internal/database", "internal/halfopen", "l7/h1", "l7/h2"}},
	"cluster":     {project: []string{"."}},

	"config/matchtext": {project: []string{"config"}, outside: []string{}},

	"internal/testing/poll": {outside: []string{}},
	"internal/testreport":   {project: []string{}, outside: []string{}},

	"internal/poison": {project: []string{}, outside: []string{}},

	"internal/testing/browsertest": {project: []string{"internal/testing/poll"}, outside: []string{}},

	"internal/testing/certtest":  {project: []string{}, outside: []string{}},
	"internal/testing/etcdtest":  {project: []string{"internal/testing/certtest"}, outside: []string{}},
	"internal/testing/fabric":    {project: []string{}, outside: []string{"github.com/hashicorp/memberlist"}},
	"internal/testing/porttest":  {project: []string{}, outside: []string{}},
	"internal/testing/quictest":  {project: []string{}, outside: []string{}},
	"internal/testing/storetest": {project: []string{}, outside: []string{}},

	"l7/internal/httpfield":    {project: []string{"l7/h1"}},
	"l7/internal/urlpath":      {project: []string{"l7/h1"}},
	"l7/internal/glob":         {outside: []string{}},
	"l7/internal/redact":       {project: withParts("glob")},
	"l7/internal/trust":        {project: withParts("httpfield", "config", "internal/netlist", "l7/h1")},
	"l7/internal/jsontext":     {project: []string{}},
	"l7/internal/freelist":     {project: []string{}},
	"l7/internal/failures":     {project: []string{"config"}},
	"l7/internal/memory":       {project: []string{".", "l7/share"}},
	"l7/internal/ejection":     {project: withParts("balance failures", ".", "config")},
	"l7/internal/password":     {project: []string{"config"}},
	"l7/internal/places":       {project: withParts("quota")},
	"l7/internal/slowstart":    {project: withParts("balance", ".", "config")},
	"l7/internal/sticky":       {project: withParts("httpmsg", "config", "l7")},
	"health/internal/database": {project: []string{"config"}},

	"l7/internal/idle":       {project: []string{}},
	"l7/internal/proxyproto": {project: []string{}},
	"l7/internal/record":     {project: []string{}},
	"l7/internal/tlsconn":    {project: withParts("loop record", "l7/share")},
	"l7/internal/waitqueue":  {project: withParts("loop", "l7/share")},
	"l7/internal/watchdog":   {project: withParts("loop")},
	"l7": {project: withParts("httpfield quota trust urlpath", ".", "config",
		"config/placeholder", "internal/poison", "l7/h1", "l7/share")},
	"l7/internal/grpc":     {project: []string{".", "l7"}},
	"l7/internal/httpmsg":  {project: withParts("grpc httpcache httpfield route tlsconn trust", ".", "config", "l7", "l7/h1")},
	"l7/internal/heldbody": {project: withParts("loop", ".", "l7", "l7/share")},
	"l7/internal/tracing":  {project: withParts("httpfield jsontext", "l7")},
	"l7/internal/accesslog": {project: withParts("httpcache jsontext redact tracing",
		".", "config", "config/placeholder", "internal/syslog", "l7")},
	"l7/internal/tally": {project: withParts("accesslog grpc route", ".", "config", "config/matchtext", "l7")},
	"l7/internal/route": {project: withParts("httpfield patterns urlpath", "config",
		"config/placeholder", "internal/netlist", "l7", "l7/h1")},
	"l7/internal/certs":    {project: withParts("loop tlsconn", ".", "config", "internal/crl", "l7", "l7/h1", "l7/share")},
	"l7/internal/poolview": {project: withParts("balance slowstart sticky", ".", "config", "internal/state", "internal/stats")},
	"l7/internal/spans":    {project: withParts("accesslog grpc jsontext tracing", ".", "l7")},

	// Features are above the engine: it must import none of the packages after it.
	"l7/internal/handover": {project: withParts("loop quota tlsconn", ".", "l7", "l7/h1", "l7/h2")},
	"l7/internal/engine": {project: withParts("accesslog balance certs ejection failures freelist grpc handover heldbody httpfield httpmsg "+
		"idle loop memory places poolview proxyproto quota redact route slowstart spans sticky tally tlsconn tracing trust waitqueue",
		".", "config", "config/matchtext", "internal/poison", "l7", "l7/h1", "l7/h2", "l7/share")},
	"l7/internal/snapshot": {project: withParts("certs engine failures httpfield httpmsg redact route trust",
		"config", "internal/netlist", "l7")},
	"l7/internal/background": {project: withParts("census engine tally", "internal/stats", "l7")},
	"l7/internal/tcpdial":    {project: withParts("balance engine httpmsg loop", ".", "config", "l7", "l7/share")},
	"l7/internal/census":     {project: withParts("engine")},
	"l7/internal/metrics":    {project: withParts("engine tally", ".", "internal/stats")},
	"l7/internal/displace":   {project: withParts("census engine")},
	"l7/internal/peers":      {project: withParts("balance certs engine failures", ".", "config", "l7")},
	"l7/internal/limit":      {project: withParts("certs engine peers quota", ".", "config", "l7")},
	"l7/internal/cache": {project: withParts("accesslog balance cachedisk cachestore certs engine freelist grpc httpcache httpfield "+
		"httpmsg loop memory peers urlpath",
		".", "config", "internal/poison", "l7", "l7/h1", "l7/share")},
	"l7/internal/server": {project: withParts("accesslog census certs engine failures freelist httpfield httpmsg loop memory proxyproto quic "+
		"handover quota tally tcpdial tlsconn",
		".", "config", "internal/quicid", "l7", "l7/h1", "l7/h2", "l7/h3", "l7/share")},
	"l7/proxy": {project: withParts("accesslog background cache cachestore displace engine httpmsg limit loop metrics peers quota route server "+
		"handover snapshot trust watchdog",
		".", "config", "internal/netlist", "l7", "l7/h1")},

	"l7/filter": {project: []string{".", "config", "config/placeholder", "l7", "l7/internal/glob", "l7/internal/password", "l7/share"}},
	"l7/l7test": {project: []string{".", "config", "l7", "l7/proxy"}},
	"l4/l4test": {project: []string{".", "l4"}},

	// A worker has no privileges: it must import neither supervisor nor listen.
	"cmd/lbd/internal/control":    {project: []string{".", "config"}, outside: []string{"golang.org/x/sys"}},
	"cmd/lbd/internal/locality":   {project: []string{}, outside: []string{"golang.org/x/sys"}},
	"cmd/lbd/internal/listen":     {project: []string{"cmd/lbd/internal/locality"}, outside: []string{"golang.org/x/sys"}},
	"cmd/lbd/internal/worker":     {project: []string{".", "config", "internal/pace", "l7/proxy", "cmd/lbd/internal/control", "cmd/lbd/internal/journal"}},
	"cmd/lbd/internal/supervisor": {project: []string{".", "config", "internal/pace", "internal/quicid", "l4/reuseport", "l7/proxy", "l7/share", "cmd/lbd/internal/control", "cmd/lbd/internal/listen", "cmd/lbd/internal/locality"}},

	"cmd/internal/words":      {project: []string{}, outside: []string{}},
	"cmd/lbd/internal/store":  {project: []string{".", "config"}, outside: []string{}},
	"cmd/lbd/internal/plan":   {project: []string{".", "config", "cmd/internal/words", "cmd/lbd/internal/store"}, outside: []string{}},
	"cmd/lbd/internal/purge":  {project: []string{".", "cmd/lbd/internal/store"}, outside: []string{}},
	"cmd/lbd/internal/canary": {project: []string{".", "config", "internal/pace", "cmd/lbd/internal/store"}, outside: []string{}},
	"cmd/lbd/internal/node": {project: []string{".", "config", "config/diff", "internal/certdir", "internal/pace", "internal/retention", "cmd/internal/words", "cmd/lbd/internal/store", "cmd/lbd/internal/plan", "cmd/lbd/internal/purge", "cmd/lbd/internal/canary", "cmd/lbd/internal/override", "cmd/lbd/internal/document", "cmd/lbd/internal/readiness",
		"internal/discovered"}},
	"cmd/lbd/internal/handler":  {project: []string{".", "config", "config/matchtext", "cluster", "internal/quicid", "l4", "l4/flowsync", "l7", "l7/proxy", "cmd/internal/admin", "cmd/internal/words", "cmd/lbd/internal/acme", "cmd/lbd/internal/node", "cmd/lbd/internal/timeline"}},
	"cmd/lbd/internal/timeline": {project: []string{".", "internal/pace", "cmd/internal/admin"}},
	"cmd/lbd/internal/document": {project: []string{".", "config"}},

	"cmd/lbd/internal/quorum": {project: []string{".", "cmd/lbd/internal/store"}},
	"cmd/lbd-store":           {project: []string{}},

	"cmd/lbd/internal/override": {project: []string{".", "config", "cmd/lbd/internal/store"}, outside: []string{}},
	"cmd/lbd/internal/uplink":   {project: []string{"internal/netdev"}},
	"cmd/lbd/internal/readiness": {project: []string{".", "config", "internal/halfopen", "cmd/internal/words", "cmd/lbd/internal/uplink"},
		outside: []string{}},

	"cmd/lbd/internal/journal":  {project: []string{"."}},
	"cmd/lbd/internal/discover": {project: []string{".", "config", "cmd/lbd/internal/store"}},
	"cmd/lbd/internal/otlp":     {project: []string{".", "config"}, outside: []string{}},
	"cmd/lbd/internal/acme":     {project: []string{".", "config", "internal/pace", "l7/share"}},
	"cmd/internal/admin":        {project: []string{".", "config"}},
	"cmd/internal/manual":       {project: []string{}},

	"cmd/lbd/internal/acme/acmetest": {project: []string{"internal/testing/poll", "internal/testing/certtest", "internal/testing/porttest"}, outside: []string{}},
	"cmd/internal/admin/admintest":   {project: []string{}, outside: []string{}},

	"cmd/lbd": {project: []string{"cmd/lbd/app", "l7/filter"}},
	"cmd/lbd/app": {project: []string{".", "config", "internal/pace", "announce/l2", "l4", "l4/flowsync", "l7", "l7/proxy", "health", "cluster", "announce/bgp",
		"cmd/lbd/internal/control", "cmd/lbd/internal/listen", "cmd/lbd/internal/supervisor", "cmd/lbd/internal/worker",
		"cmd/lbd/internal/handler", "cmd/lbd/internal/node", "cmd/lbd/internal/plan", "cmd/lbd/internal/journal",
		"cmd/lbd/internal/discover", "cmd/lbd/internal/acme", "cmd/lbd/internal/otlp", "cmd/lbd/internal/readiness",
		"internal/netdev", "cmd/lbd/internal/uplink", "cmd/lbd/internal/quorum", "cmd/lbd/internal/document", "cmd/lbd/internal/timeline",
		"cmd/internal/admin", "cmd/internal/manual", "cmd/internal/words",
		"internal/discovered"}},

	"cmd/lbctl/internal/doctor": {project: []string{".", "config", "cmd/internal/admin", "cmd/internal/words"}},
	"cmd/lbctl/internal/top":    {project: []string{".", "cmd/internal/admin", "cmd/internal/words"}},
	"cmd/lbctl": {project: []string{".", "config", "cmd/internal/admin", "cmd/internal/manual", "cmd/internal/words",
		"cmd/lbctl/internal/doctor", "cmd/lbctl/internal/top"}},
}

// withParts returns some packages, and those below l7/internal whose names are in parts.
func withParts(parts string, packages ...string) []string {
	for name := range strings.FieldsSeq(parts) {
		packages = append(packages, "l7/internal/"+name)
	}
	return packages
}

func TestTheEngineImportsNoFeature(t *testing.T) {
	features := withParts("cache limit peers server snapshot displace httpcache cachestore")
	for file, imports := range productImports(t) {
		for _, path := range imports {
			// accesslog has the reason of package httpcache in its record, so only direct imports count.
			if strings.HasPrefix(file, "l7/internal/engine/") && slices.Contains(features, strings.TrimPrefix(path, module+"/")) {
				t.Errorf("%s imports %s: make it a Stage that calls the engine", file, path)
			}
		}
	}
}

// sharedTypes lists the packages of plain data that a package may import if it may import the root.
var sharedTypes = []string{"internal/api", "internal/state", "internal/stats", "internal/steering"}

// unrestricted lists the directories that users read or run beside the product. They may
// import every package.
var unrestricted = []string{"bench", "test", "internal/testing/rig", "internal/testing/lan", "examples", "vagrant", "packaging", "docs"}

func TestPackagesImportOnlyLowerLevels(t *testing.T) {
	seen := map[string]bool{}
	for file, imports := range productImports(t) {
		pkg := filepath.ToSlash(filepath.Dir(file))
		may, known := permittedImports[pkg]
		if !known {
			t.Errorf("%s: package %s is missing in permittedImports", file, pkg)
			continue
		}
		seen[pkg] = true
		for _, path := range imports {
			if why := refuse(path, may.project, may.outside); why != "" {
				t.Errorf("%s imports %s: %s", file, path, why)
			}
		}
	}
	for pkg := range permittedImports {
		if !seen[pkg] {
			t.Errorf("permittedImports lists %s, which has no Go file", pkg)
		}
	}
}

func TestTheMapIsShortAndNamesEveryPackage(t *testing.T) {
	text, err := os.ReadFile("ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	if lines := bytes.Count(text, []byte("\n")); lines > 200 {
		t.Errorf("ARCHITECTURE.md has %d lines, at most 200: move details to docs/internals", lines)
	}
	words := strings.Fields(strings.NewReplacer("`", " ").Replace(string(text)))
	for pkg := range permittedImports {
		isTool := strings.HasSuffix(pkg, "test") || pkg == "bpf/gen" || pkg == "cmd/internal/manual"
		if !isTool && !slices.Contains(words, pkg) {
			t.Errorf("ARCHITECTURE.md does not name the package %s", pkg)
		}
	}
}

// productImports maps each non-test Go file of the product to its imports.
func productImports(t *testing.T) map[string][]string {
	t.Helper()
	found := map[string][]string{}
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if slices.Contains(unrestricted, path) || d.Name() == "testdata" || (path != "." && strings.HasPrefix(d.Name(), ".")) {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		found[path] = []string{}
		for _, s := range file.Imports {
			name, _ := strconv.Unquote(s.Path.Value)
			found[path] = append(found[path], name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// refuse returns why an import is not permitted, or "".
func refuse(path string, project, outside []string) string {
	if path == module || strings.HasPrefix(path, module+"/") {
		pkg := strings.TrimPrefix(strings.TrimPrefix(path, module), "/")
		if pkg == "" {
			pkg = "."
		}
		if !slices.Contains(project, pkg) && !(slices.Contains(sharedTypes, pkg) && slices.Contains(project, ".")) {
			return "it is not permitted; permitted are: " + strings.Join(project, " ")
		}
		return ""
	}
	standard := !strings.Contains(strings.SplitN(path, "/", 2)[0], ".")
	if standard || outside == nil {
		return ""
	}
	for _, m := range outside {
		if path == m || strings.HasPrefix(path, m+"/") {
			return ""
		}
	}
	return "this package may import only the standard library and " + strings.Join(outside, ", ")
}

// The data path parses and writes HTTP itself: net/http would bring a goroutine
// per connection and its own idea of every time-out.
func TestDataPathDoesNotImportNetHTTP(t *testing.T) {
	for file, imports := range productImports(t) {
		if strings.HasPrefix(file, "l7/") && slices.Contains(imports, "net/http") {
			t.Errorf("%s imports net/http", file)
		}
	}
}

func TestRefuseNamesTheRule(t *testing.T) {
	for _, c := range []struct {
		path             string
		project, outside []string
		refused          bool
	}{
		{"fmt", nil, []string{}, false},
		{module, []string{"."}, nil, false},
		{module, nil, nil, true},
		{module + "/l4", []string{".", "l4"}, nil, false},
		{module + "/l4", []string{".", "l7"}, nil, true},
		{"github.com/cilium/ebpf/link", nil, []string{"github.com/cilium/ebpf"}, false},
		{"github.com/cilium/ebpf-else", nil, []string{"github.com/cilium/ebpf"}, true},
		{"github.com/any/thing", nil, nil, false},
	} {
		if got := refuse(c.path, c.project, c.outside) != ""; got != c.refused {
			t.Errorf("import of %s by a package allowed %v and %v: refused %v, want %v", c.path, c.project, c.outside, got, c.refused)
		}
	}
}
