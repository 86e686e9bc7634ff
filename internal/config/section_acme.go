package config

import (
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/certfile"
)

// ACMESettings selects the CA from which lbd obtains certificates by ACME (RFC 8555).
type ACMESettings struct {
	// Email address for the CA's notices about the account. lbd sends a changed address to the CA at once. If you remove
	// the key, the CA keeps the last address. Default: none.
	Email string `yaml:"email"`
	// CA that issues the certificates: `letsencrypt`, `staging` or the URL of an ACME directory. Browsers
	// do not trust `staging`, the test CA of Let's Encrypt. By using a CA you accept its terms of service.
	Directory string `yaml:"directory" default:"letsencrypt"`
	// PEM file with the CAs that sign the ACME server's own certificate. Default: the system's CAs.
	CA string `yaml:"ca"`
	// Credentials for CAs that issue only to customers (external account binding).
	EAB *ACMEBinding `yaml:"eab"`
	// Certificate profile, such as `tlsserver` or `shortlived`. Default: the CA's default profile, or
	// `shortlived` for IP addresses at Let's Encrypt.
	Profile string `yaml:"profile"`
	// How lbd creates the DNS records with which the CA verifies domains (DNS-01). Wildcard certificates need this. For
	// other domains, lbd tries DNS first, and falls back to a challenge on port 80 or 443. For `on_demand` domains, it
	// tries DNS second. Default: the CA connects to port 80 or 443.
	DNS *ACMERecords `yaml:"dns"`
	// Certificates for domains that no listener lists, such as those of a provider's customers. lbd
	// orders a certificate when the first client requests the domain. Default: off.
	OnDemand *ACMEOnDemand `yaml:"on_demand"`
}

// ACMEOnDemand selects the domains that get a certificate on demand: those that `ask` or `domains`
// permits.
type ACMEOnDemand struct {
	// URL that decides whether a domain may get a certificate. Before each order and renewal, lbd sends a GET request
	// with `domain=NAME` in the query. Status 2xx permits the domain, and 4xx rejects it.
	Ask string `yaml:"ask"`
	// Domains that may get a certificate. `*.apps.example` permits a.apps.example, but not a.b.apps.example.
	Domains []string `yaml:"domains" range:"1..1000"`
	// Maximum number of new domains per hour, on all nodes together. Clients can request any name, so lbd also limits
	// each client. One client may use at most half of what the other clients have left of this limit. For example, with
	// a limit of 100 and no other clients, a client can cause 50 orders.
	PerHour int `yaml:"per_hour" default:"50" range:"1..10000"`
}

// Lists reports whether Domains permits a domain, which must be in lower case.
func (d *ACMEOnDemand) Lists(domain string) bool {
	_, parent, _ := strings.Cut(domain, ".")
	return slices.Contains(d.Domains, domain) || slices.Contains(d.Domains, "*."+parent)
}

// ACMERecords selects how lbd creates and removes TXT records. If both methods are set, it uses both.
type ACMERecords struct {
	// DNS server that accepts dynamic updates (RFC 2136).
	RFC2136 *DNSUpdate `yaml:"rfc2136"`
	// Program that creates and removes the records. It must be in the directory of the configuration file. lbd runs it
	// with three arguments: `add` or `remove`, the record's name, and its value. If the name is a CNAME, the program
	// gets the CNAME's target instead.
	Exec string `yaml:"exec"`
	// Delay between creating a record and asking the CA to verify it, so that secondary DNS servers can catch up.
	Wait time.Duration `yaml:"wait" default:"10s" range:"0s..1h"`
}

// DNSUpdate describes a DNS server for dynamic updates.
type DNSUpdate struct {
	// Address of the server (host:port).
	Server string `yaml:"server" need:"true"`
	// Name of the TSIG key that signs the updates. Default: unsigned updates.
	Key string `yaml:"key"`
	// File with the secret of the TSIG key, in base64.
	KeyFile string `yaml:"key_file"`
	// Algorithm of the TSIG key. Default: lbd tries each algorithm except `hmac-md5`, until the server accepts one.
	Algorithm string `yaml:"algorithm" one:"hmac-sha256|hmac-sha512|hmac-sha384|hmac-sha224|hmac-sha1|hmac-md5"`
}

// ACMEBinding holds the credentials for an external account binding.
type ACMEBinding struct {
	// Key identifier that the CA assigned.
	ID string `yaml:"id" need:"true"`
	// File with the key that the CA assigned, in base64url.
	KeyFile string `yaml:"key_file" need:"true"`
}

// URL returns the address of the ACME directory.
func (a *ACMESettings) URL() string {
	switch a.Directory {
	case "letsencrypt":
		return "https://acme-v02.api.letsencrypt.org/directory"
	case "staging":
		return "https://acme-staging-v02.api.letsencrypt.org/directory"
	}
	return a.Directory
}

// Certificates and other data from ACME are stored in the map of a configuration's files, under these pseudo file
// names. No real file can have these names.
const (
	acmePrefix   = "\x00acme "
	formerPrefix = "\x00acme-former "
	// ACMEFile holds the answers to the CA's challenges, as an ACMEAnswers in JSON.
	ACMEFile = "\x00acme"
)

// NotIssued is the subject of the self-signed certificate that is served until the CA has issued the first real one.
const NotIssued = "lbd: not issued yet"

// FormerFile returns the pseudo file name under which an ACME certificate is kept after its removal from the listeners.
// Its replacement may not have been issued yet. In the meantime, the old certificate is served for the domains that the
// two have in common.
func FormerFile(domains []string) string { return formerPrefix + strings.Join(domains, " ") }

// ACMEAnswers is what a worker needs to answer the challenges of the CA.
type ACMEAnswers struct {
	// Thumbprint is the account key's thumbprint (RFC 7638), which is part of each answer.
	Thumbprint string `json:"thumbprint,omitempty"`
	// TLS maps each domain or IP address with a TLS-ALPN-01 challenge in progress to its key authorization.
	TLS map[string]string `json:"tls,omitempty"`
	// Domains lists the domains of on-demand orders in progress. No listener lists them.
	Domains []string `json:"domains,omitempty"`
}

// Files returns the names of the certificate and its key among a configuration's files. For an ACME certificate, one
// pseudo file holds both.
func (f CertificateFiles) Files() (cert, key string) {
	if len(f.ACME) == 0 {
		return f.Cert, f.Key
	}
	name := acmePrefix + strings.Join(f.ACME, " ")
	return name, name
}

// IsObtained reports whether a name is a pseudo file for something that lbd obtains by ACME.
func IsObtained(name string) bool { return strings.HasPrefix(name, ACMEFile) }

// FileTitle returns a file's name as operators should see it. Pseudo files get a readable description.
func FileTitle(name string) string {
	if names, ok := strings.CutPrefix(name, acmePrefix); ok {
		return "acme: [" + strings.ReplaceAll(names, " ", ", ") + "]"
	}
	if names, ok := strings.CutPrefix(name, formerPrefix); ok {
		return "former " + FileTitle(acmePrefix+names)
	}
	switch name {
	case SystemCAs:
		return "the system's CAs"
	case ACMEFile:
		return "the answers to ACME challenges"
	}
	return strings.TrimPrefix(name, presentPrefix)
}

// ACMECertificates returns the certificates that lbd obtains by ACME, in the order of the
// document and without repetition.
func (c *Config) ACMECertificates() (all []CertificateFiles) {
	seen := map[string]bool{}
	for _, l := range c.Listeners {
		if l.TLS == nil {
			continue
		}
		for _, f := range l.TLS.Certificates {
			if name, _ := f.Files(); len(f.ACME) > 0 && !seen[name] {
				seen[name] = true
				all = append(all, f)
			}
		}
	}
	return all
}

// OnDemandCertificates returns the certificates that were obtained on demand, sorted by domain. It takes all ACME
// certificates in the files map, and leaves out those that a listener lists.
func (c *Config) OnDemandCertificates(files map[string][]byte) (all []CertificateFiles) {
	if c.ACME.OnDemand == nil {
		return nil
	}
	listed := map[string]bool{}
	for _, f := range c.ACMECertificates() {
		name, _ := f.Files()
		listed[name] = true
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if domains, ok := strings.CutPrefix(name, acmePrefix); ok && !listed[name] {
			all = append(all, CertificateFiles{ACME: strings.Fields(domains)})
		}
	}
	return all
}

func (v *validator) acme() {
	a := &v.config.ACME
	if a.Email != "" && (!strings.Contains(a.Email, "@") || strings.ContainsAny(a.Email, " ,:<>")) {
		v.errorf(&a.Email, CodeACME, "write NAME@DOMAIN", "%q is not an email address", a.Email)
	}
	if u, err := url.Parse(a.URL()); err != nil || u.Scheme != "https" || u.Host == "" {
		v.errorf(&a.Directory, CodeACME, "write letsencrypt, staging or https://HOST/PATH",
			"%q is not the address of an ACME directory", a.Directory)
	}
	if a.DNS != nil {
		v.acmeRecords(a.DNS)
	}
	if a.OnDemand != nil {
		v.acmeOnDemand(a.OnDemand)
	}
}

func (v *validator) acmeOnDemand(d *ACMEOnDemand) {
	if d.Ask == "" && len(d.Domains) == 0 {
		v.errorf(&v.config.ACME.OnDemand, CodeACME, "add ask or domains", "acme.on_demand permits no domain")
	}
	if u, err := url.Parse(d.Ask); d.Ask != "" && (err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "") {
		v.errorf(&d.Ask, CodeACME, "write http://HOST/PATH or https://HOST/PATH", "%q is not the address of a web server", d.Ask)
	}
	for i, name := range d.Domains {
		name = strings.ToLower(strings.TrimSuffix(name, "."))
		if !IsDomain(strings.TrimPrefix(name, "*.")) {
			v.errorf(&d.Domains[i], CodeACME,
				"use letters, digits and hyphens; write international names in their xn-- form", "%q is not a domain name", name)
		}
		d.Domains[i] = name
	}
}

func (v *validator) acmeRecords(r *ACMERecords) {
	if r.Exec == "" && r.RFC2136 == nil {
		v.errorf(&v.config.ACME.DNS, CodeACME, "add rfc2136 or exec", "acme.dns has no way to create records")
	}
	// Allow only a program in the configuration file's directory, because other nodes of the cluster can set this key.
	if strings.Contains(r.Exec, "/") || r.Exec == "." || r.Exec == ".." {
		v.errorf(&r.Exec, CodeACME, "write only the file name",
			"exec: %q is not a program in the directory of the configuration file", r.Exec)
	}
	if u := r.RFC2136; u != nil {
		v.hostPort(&u.Server)
		if (u.Key == "") != (u.KeyFile == "") {
			v.errorf(&u.Server, CodeACME, "", "signed updates need both key and key_file")
		} else if u.Algorithm != "" && u.Key == "" {
			v.errorf(&u.Algorithm, CodeACME, "add key and key_file", "algorithm applies only to signed updates")
		}
	}
}

// certificate checks a certificate of a listener.
func (v *validator) certificate(f *CertificateFiles) {
	files := v.has(&f.Cert) || v.has(&f.Key)
	switch {
	case !v.has(f) || v.failed[v.places[f].node]:
	case v.has(&f.Directory) && (files || v.has(&f.ACME) || f.Directory == ""):
		v.errorf(&f.Directory, CodeOtherSetting, "write { directory: PATH } as an entry of its own",
			"directory needs a path, and no cert, key or acme")
	case v.has(&f.Directory):
		f.Directory = certfile.Name(f.Directory)
	case certfile.IsName(f.Cert) || certfile.IsName(f.Key):
		v.errorf(f, CodePath, "write { directory: PATH }", "cert and key must be file names")
	case v.has(&f.ACME) && files:
		v.errorf(&f.ACME, CodeACME, "remove acme, or cert and key", "a certificate comes either from files or by acme")
	case v.has(&f.ACME):
		v.acmeNames(f)
	case !v.has(&f.Cert):
		v.errorf(f, CodeMissing, "", "cert is missing")
	case !v.has(&f.Key):
		f.Key, v.places[&f.Key] = f.Cert, v.places[&f.Cert]
	}
}

// acmeNames checks the names of a certificate, and converts them to lower case or canonical IP addresses.
func (v *validator) acmeNames(f *CertificateFiles) {
	for i, name := range f.ACME {
		name = strings.ToLower(strings.TrimSuffix(name, "."))
		domain, wildcard := strings.CutPrefix(name, "*.")
		address, err := netip.ParseAddr(name)
		if err == nil {
			address = address.Unmap()
			name = address.String()
		}
		switch {
		case err == nil && (address.Zone() != "" || address.IsUnspecified() || address.IsMulticast()):
			v.errorf(&f.ACME[i], CodeACME, "write the IP address to which clients connect", "a CA cannot verify the IP address %s", name)
		case wildcard && v.config.ACME.DNS == nil:
			v.errorf(&f.ACME[i], CodeACME, "set acme.dns, or list each name", "%q: CAs verify wildcards only through DNS records", name)
		case err != nil && !IsDomain(domain):
			v.errorf(&f.ACME[i], CodeACME, "use letters, digits and hyphens; write international names in their xn-- form",
				"%q is not a domain name", name)
		case slices.Contains(f.ACME[:i], name):
			v.errorf(&f.ACME[i], CodeACME, "", "the certificate lists %q twice", name)
		}
		f.ACME[i] = name
	}
}

// IsDomain reports whether s is the DNS name of a host, not an IP address.
func IsDomain(s string) bool {
	labels := strings.Split(s, ".")
	for _, label := range labels {
		if label == "" || len(label) > 63 || label[0] == '-' || label[len(label)-1] == '-' {
			return false
		}
		for _, c := range []byte(label) {
			if !('a' <= c && c <= 'z' || '0' <= c && c <= '9' || c == '-') {
				return false
			}
		}
	}
	return len(s) <= 253 && strings.Trim(labels[len(labels)-1], "0123456789") != ""
}
