// Package certfile reads the certificate files that other tools maintain: directories of certificates and keys, as
// certbot writes them, and revocation lists. The validation of a configuration and the workers must understand
// them alike, although workers cannot open files.
//
//	listing, err := certfile.List(directory) // in the supervisor
//	for cert, key := range certfile.Pairs(certfile.Name(directory), listing) { ... }
//
//	revoked, err := certfile.ParseCRLs(lists, cas)
//	if revoked.Revokes(chains) { ... }
package certfile
