package certfile

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"
)

// This file reads certificate revocation lists (RFC 5280, section 5).

// CRLs is a set of revoked certificates. It never changes once it is built. A nil CRLs is an empty set.
type CRLs map[certificateID]bool

type certificateID struct{ issuer, serial string }

// ParseCRLs reads any number of revocation lists in PEM, or a single one in DER. The second argument holds CA
// certificates in PEM, and each list must be signed by one of them.
//
// A list stays in force after its nextUpdate time. Otherwise, a forgotten renewal would either lock out all clients or
// let revoked ones in.
func ParseCRLs(text, cas []byte) (CRLs, error) {
	var issuers []*x509.Certificate
	for _, der := range blocks(cas, "CERTIFICATE") {
		if ca, err := x509.ParseCertificate(der); err == nil {
			issuers = append(issuers, ca)
		}
	}
	lists := blocks(text, "X509 CRL")
	if lists == nil {
		lists = [][]byte{text}
	}
	revoked := CRLs{}
	for _, der := range lists {
		if err := revoked.add(der, issuers); err != nil {
			return nil, err
		}
	}
	return revoked, nil
}

// add adds the entries of one revocation list to the set. It uses the deprecated parser, because
// x509.ParseRevocationList rejects version 1 lists. Such lists still occur: `openssl ca -gencrl` writes them for a CA
// without CRL numbers.
func (s CRLs) add(der []byte, issuers []*x509.Certificate) error {
	//lint:ignore SA1019 version 1
	list, err := x509.ParseDERCRL(der)
	if err != nil {
		return errors.New("holds no complete revocation list in PEM or DER")
	}
	//lint:ignore SA1019 version 1
	at := slices.IndexFunc(issuers, func(ca *x509.Certificate) bool { return ca.CheckCRLSignature(list) == nil })
	if at < 0 {
		return fmt.Errorf("has a revocation list from %q that no CA in client_ca has signed; add that CA to client_ca",
			list.TBSCertList.Issuer)
	}
	for _, entry := range list.TBSCertList.RevokedCertificates {
		s[certificateID{string(issuers[at].RawSubject), entry.SerialNumber.Text(16)}] = true
	}
	return nil
}

// IssuedAt returns when the first revocation list of a file was issued, or zero if the file has none.
func IssuedAt(text []byte) time.Time {
	//lint:ignore SA1019 version 1
	list, err := x509.ParseDERCRL(append(blocks(text, "X509 CRL"), text)[0])
	if err != nil {
		return time.Time{}
	}
	return list.TBSCertList.ThisUpdate
}

func blocks(text []byte, kind string) (all [][]byte) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == kind {
			all = append(all, block.Bytes)
		}
	}
	return all
}

// Revokes reports whether any certificate in a peer's verified chains has been revoked.
func (s CRLs) Revokes(chains [][]*x509.Certificate) bool {
	return len(s) > 0 && slices.ContainsFunc(slices.Concat(chains...), func(c *x509.Certificate) bool {
		return s[certificateID{string(c.RawIssuer), c.SerialNumber.Text(16)}]
	})
}
