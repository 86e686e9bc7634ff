package daemon

import (
	"strings"
	"testing"
)

func TestAProgramHasItsCollectorsOnTheMetricsPage(t *testing.T) {
	s := newProgramSite(t)
	s.run("first")
	await := func(line string) {
		t.Helper()
		s.until(line, func() bool { return strings.Contains(fetchText(s.admin(), "http://lbd/metrics"), line+"\n") })
	}
	s.text("count")
	await("# HELP edge_sizes Sizes of things.")
	s.expect(s.upgradeTo("first"), "")
	s.text("count")
	await(`edge_sizes_bucket{le="10"} 2`)
	s.expect(s.upgradeTo("other-buckets"), "")
	s.text("count")
	await(`edge_sizes_bucket{le="26"} 1`)
}
