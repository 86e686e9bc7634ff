// Package certfile reads the certificate files that other tools maintain: directories of certificates and keys, as
// certbot writes them, and revocation lists. Configuration validation and the workers both use this package, so that
// they interpret these files in the same way. Workers cannot open files, so they are given the contents.
//
//	listing, err := certfile.List(directory) // in the supervisor
//	for cert, key := range certfile.Pairs(certfile.Name(directory), listing) { ... }
//
//	revoked, err := certfile.ParseCRLs(lists, cas)
//	if revoked.Revokes(chains) { ... }
package certfile
