package config

import (
	"regexp"
	"strings"
)

var mysqlName = regexp.MustCompile(`(?i)mysql|maria|galera|percona`)

// isMySQL reports whether the check of a backend probably reaches MySQL or MariaDB. checkPort is 0 for the backend's port.
func isMySQL(pool, address string, checkPort int) bool {
	const port = 3306
	return checkPort == port || checkPort == 0 && (strings.HasSuffix(address, ":3306") || mysqlName.MatchString(pool))
}
