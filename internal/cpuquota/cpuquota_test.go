package cpuquota

import (
	"testing"
	"testing/fstest"
)

func TestTheSmallestQuotaLimitsTheCPUs(t *testing.T) {
	type files = map[string]string
	for name, c := range map[string]struct {
		groups string
		files  files
		want   int
	}{
		"no quota":            {"0::/", files{"cpu.max": "max 100000"}, 64},
		"a fraction":          {"0::/", files{"cpu.max": "150000 100000"}, 2},
		"more than the host":  {"0::/", files{"cpu.max": "9000000 100000"}, 64},
		"a parent":            {"0::/a/b", files{"a/cpu.max": "300000 100000", "a/b/cpu.max": "800000 100000"}, 3},
		"version 1":           {"2:cpu,cpuacct:/pod\n0::/", files{"cpu/cpu.cfs_quota_us": "50000", "cpu/cpu.cfs_period_us": "100000"}, 1},
		"version 1, no quota": {"2:cpu:/", files{"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 64},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups + "\n")}}
		for file, text := range c.files {
			root["sys/fs/cgroup/"+file] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got := limit(root, 64); got != c.want {
			t.Errorf("%s: got %d CPUs, want %d", name, got, c.want)
		}
	}
}
