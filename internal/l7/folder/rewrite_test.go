package folder_test

import "testing"

func TestTheFinalSlashIsAddedToTheClientsPathBehindACache(t *testing.T) {
	s := start(t, tree, "routes: [{ filters: [rewrite: { prefix: /manual, to: /docs }, cache: { ttl: 1h }], files: DIR/www }]")
	for range 2 {
		s.expect("GET /manual?q=1", "", 301, "Location:[./manual/?q=1]")
		s.expect("GET /docs?q=1", "", 301, "Location:[./docs/?q=1]")
	}
}
