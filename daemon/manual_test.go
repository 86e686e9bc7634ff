package daemon

import (
	"testing"

	"github.com/cirque-lb/lb/internal/manual"
)

func TestTheManualIsThatOfTheCommands(t *testing.T) {
	about := manual.About{Name: "lbd", Section: "8", Sections: []manual.Section{
		{Head: "Signals", Terms: [][2]string{
			{"HUP", "reloads the configuration file; after an error the running configuration stays in use"},
			{"TERM, INT", "drains the connections and exits; a second signal exits at once"},
			{"USR1", "reopens the log files after a rotation"},
			{"USR2", "replaces the workers and lbd with the binary at lbd's path, like lbctl upgrade"},
		}},
		{Head: "Exit status", Terms: [][2]string{
			{"0", "success"}, {"1", "general error"}, {"2", "invalid command line"}, {"3", "invalid configuration"},
			{"5", "conflict with another running lbd"}, {"6", "missing privilege or kernel feature"},
			{"7", "under systemd, after lbctl node leave; the unit then does not restart lbd"},
		}},
		{Head: "Environment", Terms: [][2]string{
			{"NOTIFY_SOCKET, WATCHDOG_USEC, LISTEN_FDS", "set by systemd for Type=notify, WatchdogSec= and FileDescriptorStoreMax="},
		}},
		{Head: "Files", Terms: [][2]string{
			{"/etc/lbd/lbd.yaml", "the configuration"}, {"/var/lib/lbd", "generations, operator overrides and the audit log"},
			{"/run/lbd", "the admin socket and the workers' control sockets"},
			{"/sys/fs/bpf/lbd", "pinned BPF programs and maps, which stay after lbd has exited; lbd detach removes them"},
		}},
		{Head: "See also", Text: []string{"lbctl(1), lbd.yaml(5)"}},
	}}
	manual.Check(t, "../packaging/man/lbd.8", manual.Roff(newRoot(), about))
	manual.Check(t, "../docs/reference/lbd.md", manual.Markdown(newRoot(), about))
}
