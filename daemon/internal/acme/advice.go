package acme

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"strings"

	"github.com/mholt/acmez/v3/acme"

	"github.com/cirque-lb/lb/internal/config"
)

// maxErrorText limits the length of errors in records and events, because CAs quote the web server's response.
const maxErrorText = 500

func errorText(err error) string {
	text := strings.Join(strings.Fields(err.Error()), " ")
	return text[:min(len(text), maxErrorText)]
}

// advice maps an ACME problem type (RFC 8555, section 6.7) to what the operator should do next.
var advice = map[string]string{
	acme.ProblemTypeRateLimited:             "wait, or use acme.directory: staging for tests",
	acme.ProblemTypeCAA:                     "permit this CA in the CAA record of the domain",
	acme.ProblemTypeRejectedIdentifier:      "remove the name from the certificate: this CA, or acme.profile, excludes it",
	acme.ProblemTypeUnsupportedIdentifier:   "remove the IP address from the certificate, or use a CA that issues for addresses",
	acme.ProblemTypeExternalAccountRequired: "set acme.eab to the credentials from the CA",
	acme.ProblemTypeInvalidContact:          "correct acme.email",
	acme.ProblemTypeUnsupportedContact:      "correct acme.email",
	acme.ProblemTypeUserActionRequired:      "follow the instructions of the CA",
}

// errRecord means that lbd could not create a DNS record.
var errRecord = errors.New("create the DNS record")

// advise returns what the operator should do after an attempt failed on the named node. All nodes display the result.
func advise(err error, a *config.ACMESettings, node string) string {
	var problem acme.Problem
	var invalid x509.CertificateInvalidError
	var unknown x509.UnknownAuthorityError
	var request *url.Error
	var file *fs.PathError
	var failed *proofError
	checkDNS := "check acme.dns, and that its server or program works on node " + node
	switch {
	case errors.As(err, &failed) && failed.noRecord != nil:
		return failed.advice() + "; or, if lbd may change the zone of the domain, " + checkDNS
	case failed != nil:
		return failed.advice()
	case errors.Is(err, errRecord):
		return checkDNS
	case strings.HasPrefix(err.Error(), "acme.on_demand"):
		return "check acme.on_demand and its server"
	case errors.As(err, &problem) && advice[problem.Type] != "":
		return advice[problem.Type]
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "check the clock of node " + node
	case errors.As(err, &unknown):
		return fmt.Sprintf("set acme.ca to the file with the CA of %s; for a public CA, "+
			"install ca-certificates on node %s and run `lbctl upgrade`", a.URL(), node)
	case errors.As(err, &request) && !errors.Is(err, errTooManyRequests):
		return fmt.Sprintf("let node %s reach %s", node, a.URL())
	case errors.As(err, &file):
		return "correct the file on node " + node
	}
	return "if the next attempts fail as well, check the settings in acme and the status of the CA"
}

// advice returns what the operator should do, based on the challenge type and the problem that the CA reported.
func (e *proofError) advice() string {
	var problem acme.Problem
	_ = errors.As(e.err, &problem) // if the error is not a Problem, the problem type stays empty
	target, check := "domain", "its addresses in DNS, the firewall"
	if isAddress(e.authorization.Identifier.Value) {
		target, check = "address", "its route, the firewall"
	}
	const noProxy = "no proxy in front answers /.well-known/acme-challenge/"
	switch {
	case advice[problem.Type] != "":
		return advice[problem.Type]
	case e.challenge.Type == acme.ChallengeTypeDNS01:
		return "check that the public name servers return the TXT record " + e.record +
			": acme.dns must change their zone, and acme.dns.wait must exceed the time until all have it"
	case problem.Type == acme.ProblemTypeDNS:
		return "create A or AAAA records for the domain"
	// Ignore the problem type here, because CAs differ in which type they report for a closed port.
	case e.challenge.Type == acme.ChallengeTypeTLSALPN01:
		return fmt.Sprintf("let the CA reach port 443 of the %s: check %s, that a listener with tls has that port, "+
			"and that no proxy in front terminates TLS", target, check)
	case problem.Type == acme.ProblemTypeConnection:
		return fmt.Sprintf("let the CA reach port 80 of the %s: check %s, and that a listener with protocol http has that port",
			target, check)
	case target == "domain":
		return "check that the addresses of the domain in DNS lead to this cluster, and " + noProxy
	}
	return "check that the address leads to this cluster, and " + noProxy
}
