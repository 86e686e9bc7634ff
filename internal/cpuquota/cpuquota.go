// Package cpuquota tells how many CPUs this process can keep busy. Suppose that a container has a quota of two CPUs on
// a host with 64. A process in it still sees all 64. If it ran 64 threads, it would use up the quota in a few
// milliseconds, and then stall until the next period.
//
// GOMAXPROCS is no substitute, although the Go runtime derives it from the quota. The runtime rounds a small quota up
// to two CPUs, and worker processes override the value.
package cpuquota

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
)

// CPUs returns runtime.NumCPU, or the quota of the control group if that is less. It rounds a quota up, and reads it only once.
var CPUs = sync.OnceValue(func() int { return limit(os.DirFS("/"), runtime.NumCPU()) })

// limit lowers cpus to the smallest quota among the control group of this process and its parents.
func limit(root fs.FS, cpus int) int {
	read := func(elements ...string) string {
		text, _ := fs.ReadFile(root, path.Join(elements...)) // a missing file sets no limit
		return string(text)
	}
	const v1, v2 = "sys/fs/cgroup/cpu", "sys/fs/cgroup"
	for line := range strings.Lines(read("proc/self/cgroup")) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		if controllers != "" && !slices.Contains(strings.Split(controllers, ","), "cpu") {
			continue
		}
		for dir := path.Join("/", group); ; dir = path.Dir(dir) {
			text := read(v2, dir, "cpu.max")
			if controllers != "" {
				text = read(v1, dir, "cpu.cfs_quota_us") + read(v1, dir, "cpu.cfs_period_us")
			}
			var quota, period int
			if _, err := fmt.Sscan(text, &quota, &period); err == nil && quota > 0 && period > 0 {
				cpus = min(cpus, (quota+period-1)/period)
			}
			if dir == "/" {
				break
			}
		}
	}
	return cpus
}
