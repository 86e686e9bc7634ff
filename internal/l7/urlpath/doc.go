// Package urlpath deals with the many spellings of one path (RFC 3986). A rule for /admin is useless if /%61dmin or
// /x/../admin gets past it, and backends differ in which spellings they treat as equal. The package decodes and
// normalizes paths, and lists the ways in which backends read them:
//
//	path, unambiguous := urlpath.OfTarget(target)
//	if !unambiguous {
//		readings, err := urlpath.Readings(path) // a rule has to consider each
//	}
package urlpath
