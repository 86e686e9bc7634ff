package config

import (
	"regexp"
	"strings"
)

var mysqlName = regexp.MustCompile(`(?i)mysql|maria|galera|percona`)

// isMySQL reports whether a backend's check probably reaches MySQL or MariaDB. checkPort is 0 if the check uses the
// backend's own port.
func isMySQL(pool, address string, checkPort int) bool {
	const port = 3306
	return checkPort == port || checkPort == 0 && (strings.HasSuffix(address, ":3306") || mysqlName.MatchString(pool))
}
