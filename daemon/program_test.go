package daemon

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// mainOfProgram is a user's program with flags of its own. The name of its executable selects the build.
func mainOfProgram() {
	dir, bind, pool := flag.String("site", "", ""), flag.String("bind", "", ""), flag.String("pool", "", "")
	flag.Parse()
	fmt.Print("output of main")
	slog.SetDefault(slog.New(slog.NewJSONHandler(os.Stderr, nil)))
	exe, _ := os.Executable()
	build, root := filepath.Base(exe), filepath.Dir(*dir)
	p := testProgram(build, strings.Split(*pool, ","))
	c := p.Config
	c.Node = config.NodeSettings{Name: "test", RunDir: root + "/run", DataDir: root + "/data"}
	c.Listeners = map[string]config.Listener{"web": {Bind: []string{*bind}}}
	if _, err := os.Stat("new-row"); err == nil {
		c.Routes = slices.Insert(c.Routes, 0, answer("/row", func(*l7.Session) any { return "row" }))
	}
	if _, err := os.Stat("no-database"); err == nil {
		p.Start = func(context.Context) error { return errors.New("the database is away") }
	}
	switch build {
	case "reordered":
		slices.Reverse(c.Routes[:len(c.Routes)-1])
		c.Routes = slices.Insert(c.Routes, 0, answer("/added", func(*l7.Session) any { return "added" }))
		c.Listeners["more"] = config.Listener{Bind: []string{os.Getenv("EDGE_MORE")}}
		c.Workers.Threads = 3
	case "invalid":
		c.Pools["app"].Check.Interval = time.Millisecond
	case "moved":
		c.Node.RunDir += "2"
	case "unstartable":
		c.Routes = c.Routes[1:]
		p.Start = func(context.Context) error { return errors.New("the database is away") }
	case "waits":
		p.Start = func(ctx context.Context) error {
			err := os.WriteFile("state/starting", nil, 0o600)
			for ; err == nil && ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				_, err = os.Stat("state/starting")
			}
			return ctx.Err()
		}
	case "panics":
		c.Routes[0].Filters = []config.Filter{l7.Filter{Name: "list", Start: func(context.Context) error { panic("no list") }}}
	case "recovers":
		fmt.Fprintln(os.Stderr, "recovered from panic: no list")
	case "unsteady":
		c.Routes[0].Match.Path = []string{fmt.Sprint("/", os.Getpid())}
	case "missing":
		p.Read = []string{"nowhere"}
	case "starts":
		p.Exec = []string{"/bin/sleep"}
	case "file":
		p.Config, p.Filters = nil, map[string]l7.Builder{"list": func(l7.Settings) (l7.Filter, error) {
			return l7.Filter{Start: func(context.Context) error { return errors.New("no list") }}, nil
		}}
		p.Checks = map[string]config.CheckFunc{"mine": c.Pools["app"].Check.Func}
		p.Pools = nil
	}
	Main(p)
}

// answer returns a route that responds with the result of a function.
func answer(path string, result func(*l7.Session) any, before ...config.Filter) config.Route {
	last := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		return &l7.Response{Status: 200, Body: fmt.Append(nil, result(s))}, nil
	}}
	return config.Route{Match: config.Match{Path: []string{path}}, Filters: append(before, last), Respond: &config.Respond{Status: 500}}
}

func testProgram(build string, backends []string) Program {
	var requests, starts atomic.Int32
	slow := l7.Filter{Start: func(context.Context) error {
		time.Sleep(300 * time.Millisecond)
		starts.Add(1)
		return nil
	}}
	sizes := promauto.NewHistogram(prometheus.HistogramOpts{
		Name: "edge_sizes", Help: "Sizes of things.", Buckets: []float64{1, float64(2 * len(build))},
	})
	routes := []config.Route{
		answer("/build", func(*l7.Session) any { return build }, slow),
		answer("/starts", func(*l7.Session) any { return starts.Load() }, slow),
		answer("/token", func(*l7.Session) any { return os.Getenv("EDGE_TOKEN") }, slow),
		answer("/count", func(*l7.Session) any { slog.Info("counted"); sizes.Observe(5); return requests.Add(1) }),
		answer("/args", func(*l7.Session) any { return flag.Args() }),
		answer("/read", func(*l7.Session) any { _, err := os.ReadDir("public"); return err }),
		answer("/read-other", func(*l7.Session) any { _, err := os.ReadFile("/etc/passwd"); return err }),
		answer("/write-other", func(*l7.Session) any { return os.WriteFile("public/a", nil, 0o600) }),
		answer("/write", func(*l7.Session) any {
			return errors.Join(os.Mkdir("state/d", 0o700), os.WriteFile("state/a", nil, 0o600), os.Chmod("state/a", 0o640),
				os.Rename("state/a", "state/d/a"), os.Truncate("state/d/a", 1), os.RemoveAll("state/d"))
		}),
		answer("/exec-other", func(*l7.Session) any { return exec.Command("/bin/sh", "-c", ":").Run() }),
		answer("/exec", func(*l7.Session) any {
			c := exec.Command("/bin/sleep", "20")
			if err := errors.Join(exec.Command("/bin/sleep", "0").Run(), c.Start()); err != nil {
				return err
			}
			open, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", c.Process.Pid))
			if len(open) > 4 { // the dynamic linker may have one open
				return fmt.Sprint("it has inherited ", open, c.Process.Kill())
			}
			return errors.Join(c.Process.Signal(os.Interrupt), c.Wait())
		}),
		{Pool: "app"},
	}
	check := func(_ context.Context, address string) error {
		sick := backends[1]
		if _, err := os.Stat("failover"); err == nil {
			sick = backends[0]
		}
		if address == sick {
			return errors.New("its replica lags")
		}
		return nil
	}
	pools := func(_ context.Context, set func(map[string]config.Pool) error) error {
		if _, err := os.Stat("no-inventory"); err == nil {
			return errors.New("the inventory is away")
		}
		if _, err := os.Stat("moved-pool"); err == nil {
			return set(map[string]config.Pool{"app": {Backends: []config.Backend{{Address: backends[1]}}}})
		}
		all := map[string]config.Pool{"app": {
			Check:    &config.Check{Func: check, Fall: 1, Rise: 1},
			Backends: []config.Backend{{Address: backends[0]}, {Address: backends[1]}},
		}}
		if _, err := os.Stat("extra-pool"); err == nil { // Config.Pools lacks this pool, and so its check
			all["extra"] = all["app"]
		}
		return set(all)
	}
	return Program{Read: []string{"public"}, Write: []string{"state"}, Pools: pools, Config: &config.Config{
		Workers: config.WorkerSettings{Threads: 2}, Fastpath: config.FastpathSettings{Mode: "off"}, Log: config.LogSettings{Access: "off"},
		Routes: routes,
		Pools:  map[string]config.Pool{"app": {Check: &config.Check{Func: check, Fall: 1}, Backends: []config.Backend{}}},
	}}
}

// programSite runs the builds of mainOfProgram.
type programSite struct {
	*site
	more   string // address of the listener that one build adds
	client *admin.Client
}

func newProgramSite(t *testing.T) programSite {
	t.Parallel()
	s := newSite(t)
	for _, dir := range []string{"public", "state"} {
		path := filepath.Join(s.dir, dir)
		if err := errors.Join(os.Mkdir(path, 0o700), os.Chmod(path, 0o777), os.Chmod(s.dir, 0o755)); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.out.String())
		}
	})
	return programSite{s, fmt.Sprint("127.0.0.1:", porttest.Free(t)), admin.Dial(s.socket())}
}

func (s programSite) binary(build string) string {
	path := filepath.Join(s.dir, build)
	if _, err := os.Stat(path); err != nil {
		if err := testenv.CopyProgram(lbdPath, path); err != nil {
			s.t.Fatal(err)
		}
	}
	return path
}

func (s programSite) program(build string, args ...string) *exec.Cmd {
	c := s.command(append([]string{"-site", s.file(), "-bind", fmt.Sprint("127.0.0.1:", s.port), "-pool", strings.Join(s.pool, ",")},
		args...)...)
	c.Path, c.Dir, c.Env = s.binary(build), s.dir, append(c.Env, "EDGE_TOKEN=secret", "EDGE_MORE="+s.more)
	return c
}

func (s programSite) lbdCommand(build, name string) *exec.Cmd {
	c := s.program(build)
	c.Env = append(c.Env, "LBD_COMMAND="+name)
	return c
}

// run starts a build, and returns the pid of its supervisor when that has found the unhealthy backend.
func (s programSite) run(build string, args ...string) int {
	s.t.Helper()
	c := s.program(build, args...)
	if err := c.Start(); err != nil {
		s.t.Fatal(err)
	}
	go c.Wait()
	s.until("ready", s.ready)
	s.until("the own check has failed", func() bool {
		return strings.Contains(fetchText(s.admin(), "http://lbd/v1/backends/explain?id=app/"+s.pool[1]), "its replica lags")
	})
	s.until("the worker knows that", func() bool {
		inRow := 0
		for inRow < 10 && s.text("") == "backend 0\n" {
			inRow++
		}
		return inRow == 10
	})
	return c.Process.Pid
}

// upgradeTo returns the reason why an upgrade has failed, or "".
func (s programSite) upgradeTo(build string) (failure string) {
	if err := s.client.Upgrade(s.t.Context(), admin.UpgradeRequest{Binary: s.binary(build)}, api.ChangeOptions{}); err != nil {
		return err.Error()
	}
	s.until("the upgrade has ended", func() bool {
		status, err := s.client.Status(s.t.Context())
		for _, p := range status.Problems {
			if p.Kind == api.KindReverted {
				failure = p.Text
			}
		}
		return err == nil && status.UpgradeAwaits == ""
	})
	return failure
}

func fetchText(c *http.Client, url string) string {
	r, err := c.Get(url)
	if err != nil {
		return err.Error()
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return err.Error()
	}
	return string(body)
}

var newConnections = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}

func (s programSite) text(path string) string { return fetchText(newConnections, s.url()+path) }

func (s programSite) expect(got, part string) {
	s.t.Helper()
	if !strings.Contains(got, part) || part == "" && got != "" {
		s.t.Fatalf("got %q, want %q", got, part)
	}
}

// keepLoading sends requests whose responses are the same in all builds, unless a route gets another route's function,
// traffic comes before Start, or a worker forgets the health of a backend.
func (s programSite) keepLoading() (stop func()) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Minute)
	var clients sync.WaitGroup
	for path, want := range map[string]string{"token": "secret", "starts": "1", "": "backend 0\n"} {
		for _, c := range []*http.Client{newConnections, {Transport: &http.Transport{}, Timeout: time.Minute}} {
			clients.Go(func() {
				defer c.CloseIdleConnections()
				for ; ctx.Err() == nil; time.Sleep(2 * time.Millisecond) {
					if got := fetchText(c, s.url()+path); got != want {
						s.t.Errorf("/%s: got %q, want %q", path, got, want)
						return
					}
				}
			})
		}
	}
	return func() { cancel(); clients.Wait() }
}

func TestAProgramKeepsItsEnvironmentAndSharesItsVariables(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	if testenv.Has(testenv.OtherUsers) {
		s.uid = 4711
		if err := os.Chown(s.dir, 4711, 4711); err != nil {
			t.Fatal(err)
		}
	}
	s.run("first")
	s.expect(s.text("token"), "secret")
	for i := range 40 {
		s.expect(s.text("count"), fmt.Sprint(i+1))
	}
	s.until("its own handler logs", func() bool { return strings.Contains(s.out.String(), `"msg":"counted"`) })
}

func TestAProgramUsesOnlyItsDeclaredPaths(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.run("first")
	if strings.Contains(s.out.String(), "not fully confined") {
		t.Skip("the kernel lacks Landlock")
	}
	s.expect(s.text("read")+s.text("write"), "<nil><nil>")
	s.expect(s.text("exec"), "permission denied")
	s.expect(s.upgradeTo("starts"), "")
	s.expect(s.text("exec"), "signal: interrupt")
	for _, path := range []string{"read-other", "write-other", "exec-other"} {
		s.expect(s.text(path), "permission denied")
	}
}

func TestAProgramUpgradesToAnotherConfigUnderLoad(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.run("first")
	defer s.keepLoading()()
	s.expect(s.upgradeTo("reordered"), "")
	s.expect(s.text("build"), "reordered")
	s.expect(fetchText(newConnections, "http://"+s.more+"/added"), "added")
	for range 2 { // the same binary gets new workers too
		s.expect(s.upgradeTo("first"), "")
		s.expect(s.text("build")+s.text("count")+s.text("added"), "first1backend 0")
	}
	s.expect(fetchText(newConnections, "http://"+s.more), "refused")
}

func TestAProgramKeepsServingAfterAFailedUpgrade(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.run("first")
	defer s.keepLoading()()
	worker := s.pids()
	for build, why := range map[string]string{
		"invalid": `Config.Pools["app"].Check.Interval: `, "moved": "Config.Node.RunDir", "file": errOtherKind.Error(),
		"unstartable": "the database is away", "panics": "filter list failed: panic: no list", "missing": `Program.Read: "nowhere"`,
		"unsteady": control.ErrOtherRoutes.Error(),
	} {
		s.expect(s.upgradeTo(build), why)
		s.expect(fmt.Sprint(s.pids()), fmt.Sprint(worker))
		os.Remove(s.binary(build))
	}
}

func TestAProgramRunsItsOwnFunctionsAfterCrashes(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	supervisor := s.run("first")
	s.expect(s.text("count"), "1")
	killAndWait([]int{supervisor})
	supervisor = s.run("first")
	s.expect(s.text("count"), "1") // even the same build gets a new worker, for its environment may differ

	s.until("the health is saved", func() bool {
		saved, _ := os.ReadFile(filepath.Join(s.dir, "run", "health.json"))
		return strings.Contains(string(saved), "down")
	})
	stop := s.keepLoading()
	defer stop()
	killAndWait([]int{supervisor})
	s.run("reordered")
	stop()
	s.expect(s.text("build"), "reordered")

	killAndWait(s.pids())
	s.until("another worker serves", func() bool { return s.text("build") == "reordered" })
	s.expect(s.text("starts")+s.text("added"), "1added")
}

func TestAProgramReportsWhatItCannotDo(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.expect(fmt.Sprint(s.program("invalid").Run()), "exit status 3")
	s.expect(s.out.String(), `Config.Pools["app"].Check.Interval: `)
	s.expect(fmt.Sprint(s.lbdCommand("unstartable", "validate").Run()), "<nil>")
	s.expect(fmt.Sprint(s.program("unstartable").Run()), "exit status 1")
	s.expect(s.out.String(), "the database is away")
	s.run("first")
	s.expect(fmt.Sprint(s.program("first").Run()), "exit status 5")
	s.expect(s.out.String(), "set a different Config.Node.RunDir")
	_, err := s.client.Adopt(t.Context(), api.ChangeOptions{})
	s.expect(fmt.Sprint(err), "compiled into this program")
	_, err = s.client.Rollback(t.Context(), admin.RollbackRequest{}, api.ChangeOptions{})
	s.expect(fmt.Sprint(err), "compiled into this program")
	s.expect(fmt.Sprint(s.lbdCommand("first", "reload").Run(), " ", s.text("starts")), "<nil> 1")
}

func TestAProgramWithoutAFileNamesNoFile(t *testing.T) {
	s := newProgramSite(t)
	s.run("first")
	status, err := s.client.Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if status.File != "Program.Config" {
		t.Errorf("the status names %q, want Program.Config", status.File)
	}
	s.until("the start is logged", func() bool { return strings.Contains(s.out.String(), "configures listeners") })
	s.expect(s.out.String(), "Program.Config configures listeners")
}

func TestAProgramWithoutRunLogsNoError(t *testing.T) {
	s := newProgramSite(t)
	supervisor := s.run("first")
	s.expect(fmt.Sprint(unix.Kill(supervisor, unix.SIGTERM)), "<nil>")
	s.until("it has ended", func() bool { return unix.Kill(supervisor, 0) != nil })
	if strings.Contains(s.out.String(), "level=ERROR") {
		t.Error("the log has an error")
	}
}

func TestAWorkerThatOnlyLogsAPanicGetsNoCrashReport(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.run("recovers")
	s.expect(s.upgradeTo("recovers"), "")
	s.until("the old worker has exited", func() bool { return strings.Contains(s.out.String(), "worker.exit") })
	s.expect(s.out.String(), `detail="exit status 0"`)
}

func TestAProgramWithAFileOffersItsFunctionsByName(t *testing.T) {
	s := newProgramSite(t)
	configure := func(filters, check string) {
		text := fmt.Appendf(nil, `
node: { name: test, run_dir: %[1]s/run, data_dir: %[1]s/data }
fastpath: { mode: "off" }
listeners: { web: { bind: "127.0.0.1:%d" } }
routes: [ { filters: [%s], pool: app } ]
pools: { app: { backends: [%q, %q], check: { func: %s, fall: 1 } } }
`, s.dir, s.port, filters, s.pool[0], s.pool[1], check)
		if err := os.WriteFile(s.file(), text, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	configure("", "mine")
	s.run("file", "run", "-c", s.file())
	s.expect(fmt.Sprint(len(s.pids())), "1")
	configure("", "other")
	_, err := s.client.Reload(t.Context(), api.ChangeOptions{})
	s.expect(fmt.Sprint(err), `no check "other"`)
	configure("list", "mine")
	s.expect(fmt.Sprint(s.program("file", "validate", "-c", s.file()).Run()), "<nil>")
	_, err = s.client.Reload(t.Context(), api.ChangeOptions{})
	s.expect(fmt.Sprint(err), "the Start of filter list failed: no list")
	s.expect(s.text(""), "backend 0")
}

func TestAProgramKeepsItsPoolsIfTheirSourceFailsInAnUpgrade(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.run("first")
	worker := s.pids()
	s.touch("no-inventory")
	s.expect(s.upgradeTo("first"), "the inventory is away")
	s.expect(fmt.Sprint(s.pids()), fmt.Sprint(worker))
	s.expect(s.text(""), "backend ")
	s.expect(s.problems(), "the last pools stay in use")
	os.Remove(filepath.Join(s.dir, "no-inventory"))
	s.until("the problem is gone", func() bool { return !strings.Contains(s.problems(), "the last pools stay in use") })
}

func TestBackendsKeepTheirHealthWhileOnlyAFailedPoolsHasTheirCheck(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.touch("extra-pool")
	s.run("first")
	explain := func(backend int) string {
		return fetchText(s.admin(), "http://lbd/v1/backends/explain?id=extra/"+s.pool[backend])
	}
	s.until("the check has run", func() bool { return strings.Contains(explain(0), "passed") && strings.Contains(explain(1), "lags") })
	s.touch("no-inventory")
	s.expect(s.upgradeTo("first"), "the inventory is away")
	for backend, state := range []string{"up", "down"} {
		s.until("the check is missing", func() bool { return strings.Contains(explain(backend), "has no check") })
		s.until("the backend is "+state, func() bool {
			all, _ := s.client.Backends(t.Context())
			return slices.ContainsFunc(all, func(b admin.Backend) bool { return b.ID == "extra/"+s.pool[backend] && b.State == state })
		})
	}
	s.expect(s.problems(), "which keeps its state")
	os.Remove(filepath.Join(s.dir, "no-inventory"))
	s.until("the check runs again", func() bool { return !strings.Contains(s.problems(), "which keeps its state") })
}

func TestAProgramKeepsItsWorkerIfItsPoolsChangeDuringAFailedUpgrade(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.run("first")
	s.expect(s.text("count"), "1")
	s.touch("moved-pool")
	s.touch("no-database")
	s.expect(s.upgradeTo("first"), "the database is away")
	s.expect(s.text("count")+s.text(""), "2backend 1")
}

func (s programSite) touch(name string) {
	if err := os.WriteFile(filepath.Join(s.dir, name), nil, 0o644); err != nil {
		s.t.Fatal(err)
	}
}

func TestHealthChecksGoOnWhileTheNextProgramStarts(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.touch("extra-pool")
	s.run("first")
	os.Remove(filepath.Join(s.dir, "extra-pool")) // the next program lacks one of the checks
	if err := s.client.Upgrade(t.Context(), admin.UpgradeRequest{Binary: s.binary("waits")}, api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	starting := filepath.Join(s.dir, "state", "starting")
	s.until("Start runs", func() bool { _, err := os.Stat(starting); return err == nil })
	s.expect(s.text(""), "backend 0")
	s.touch("failover")
	s.until("the old worker follows the checks", func() bool { return s.text("") == "backend 1\n" })
	s.expect(s.text("build"), "first")
	os.Remove(starting)
	s.until("the new worker serves", func() bool { return s.text("build") == "waits" })
}

func TestAnUpgradeReplacesACrashedWorkerIfMainBuildsOtherRoutes(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.run("first")
	s.touch("new-row")
	killAndWait(s.pids())
	s.until("the new route serves", func() bool { return s.text("row") == "row" })
}

func TestAProgramWithOtherRoutesTriesAgainUntilItsWorkerStarts(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.run("first")
	s.touch("new-row")
	s.touch("no-database")
	killAndWait(s.pids())
	s.until("the pause has grown", func() bool { return strings.Contains(s.out.String(), `tries again" in=2s`) })
	os.Remove(filepath.Join(s.dir, "no-database"))
	s.until("the new route serves", func() bool { return s.text("row") == "row" })
	s.expect(s.upgradeTo("first"), "")
}

func TestASignalEndsAProgramThatWaitsToStartAgain(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	supervisor := s.run("first")
	s.touch("new-row")
	s.touch("no-database")
	s.expect(fmt.Sprint(unix.Kill(supervisor, unix.SIGUSR2)), "<nil>")
	s.until("it waits", func() bool { return strings.Contains(s.out.String(), `tries again" in=2s`) })
	s.expect(s.text("build"), "first")
	s.expect(fmt.Sprint(unix.Kill(supervisor, unix.SIGTERM)), "<nil>")
	s.until("the supervisor has ended", func() bool { return unix.Kill(supervisor, 0) != nil })
	s.expect(s.text("build"), "refused")
}

func TestRenewalsBackOffUntilNoneWasNeededForAWhile(t *testing.T) {
	file, now := filepath.Join(t.TempDir(), "pause"), time.Now()
	for _, seconds := range []time.Duration{0, 1, 2, 4, 8, 16, 30, 30} {
		if got := nextRenewalPause(file, now); got != seconds*time.Second {
			t.Errorf("the pause is %v, want %d s", got, seconds)
		}
	}
	if got := nextRenewalPause(file, now.Add(time.Hour)); got != 0 {
		t.Errorf("the pause after an hour is %v", got)
	}
}

func TestAProgramWithAConfigOwnsItsArguments(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newProgramSite(t)
	s.run("first", "version", "", "--own")
	s.expect(s.upgradeTo("first"), "")
	s.expect(s.text("args"), "[version  --own]")
}

func TestAProgramEndsWithItsTerminal(t *testing.T) {
	s := newProgramSite(t)
	window, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer window.Close()
	number, unnamed := unix.IoctlGetUint32(int(window.Fd()), unix.TIOCGPTN)
	locked := unix.IoctlSetPointerInt(int(window.Fd()), unix.TIOCSPTLCK, 0)
	terminal, unopened := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err := errors.Join(unnamed, locked, unopened); err != nil {
		t.Fatal(err)
	}
	defer terminal.Close()
	c := s.program("first")
	c.Stdin, c.SysProcAttr = terminal, &unix.SysProcAttr{Setsid: true, Setctty: true}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	s.until("ready", s.ready)
	window.Close()
	s.until("the port is closed", func() bool { return strings.Contains(s.text("build"), "refused") })
	s.expect(fmt.Sprint(c.Wait()), "<nil>")
}
