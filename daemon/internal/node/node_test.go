package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"golang.org/x/text/encoding/unicode"
)

// lab is a node with fakes, in a synctest bubble with its own clock.
type lab struct {
	t       *testing.T
	dir     string
	file    string
	diary   *diary
	workers *fakeSupervisor
	monitor *fakeMonitor
	path    *fakeDatapath
	cluster *fakeCluster
	finder  *fakeDiscovery
	clock   atomic.Int64 // offset of the wall clock
	node    *Node
	state   *State
	stop    func()
	strict  []func(*config.Config, map[string][]byte) config.Errors // Origin.Refuse
	origin  Origin                                                  // has the filters and the probe
}

func TestNodeFollowsTheTranscripts(t *testing.T) {
	poll.OneProcessor(t)
	transcripts(t, "testdata/node", func(t *testing.T, script func(func(command) string)) {
		dir := t.TempDir()
		synctest.Test(t, func(t *testing.T) {
			l := &lab{t: t, dir: dir, file: filepath.Join(dir, "lbd.yaml"), diary: &diary{}}
			// The results come from the test, not from the node.
			l.finder = &fakeDiscovery{
				diary: l.diary, changed: make(chan struct{}, 1), found: map[string][]config.Backend{}, failing: map[string]error{},
			}
			script(l.run)
			l.halt()
		})
	})
}

// run executes one command, and returns the calls that the fakes received.
func (l *lab) run(c command) string {
	l.t.Helper()
	answer := l.command(c.words[0], c.words[1:], c.body)
	synctest.Wait()
	answer += l.diary.take()
	answer = strings.ReplaceAll(answer, l.dir, "DIR")
	return answer
}

func (l *lab) command(name string, args []string, body string) string {
	ctx := l.t.Context()
	options := api.ChangeOptions{
		By: "test", Match: option(args, "match"), DryRun: option(args, "dry") != "", Force: option(args, "force") != "",
	}
	if c := option(args, "confirm"); c != "" {
		options.Confirm, _ = time.ParseDuration(c)
	}
	switch name {
	case "file":
		body = strings.ReplaceAll(body, "DIR", l.dir)
		if err := os.WriteFile(l.file, []byte(body), 0o600); err != nil {
			l.t.Fatal(err)
		}
	case "write":
		if err := os.WriteFile(filepath.Join(l.dir, args[0]), []byte(body), 0o600); err != nil {
			l.t.Fatal(err)
		}
	case "certificate": // for a name, valid for a duration from the bubble's time
		l.certificate(args[0], args[1], args[2:])
	case "certificates":
		for _, c := range l.node.Snapshot().Certificates() {
			l.diary.add("%s %s default %v, %v, %s",
				certificateUser(c), certificateName(c), c.Default, c.Names, time.Until(c.NotAfter).Round(time.Hour))
			if c.Shared {
				l.diary.add("  from a shared copy of %s", c.File)
			}
		}
	case "counts":
		for _, s := range l.node.Samples() {
			if strings.HasPrefix(string(s.Name), args[0]) {
				l.diary.add("%s%v %v", s.Name, s.Labels, s.Value)
			}
		}
	case "content":
		return string(l.node.Snapshot().Files()[args[0]])
	case "entries": // without empty lines, which would end a block of the transcript
		return strings.Join(strings.Fields(string(l.node.Snapshot().Files()[args[0]])), "\n") + "\n"
	case "cat":
		text, err := os.ReadFile(filepath.Join(l.dir, args[0]))
		return string(text) + failure(err)
	case "write-utf16":
		text, _ := windowsText.NewEncoder().Bytes([]byte(strings.ReplaceAll(body, "\n", "\r\n")))
		return failure(os.WriteFile(filepath.Join(l.dir, args[0]), text, 0o600))
	case "cat-utf16":
		content, _ := os.ReadFile(filepath.Join(l.dir, args[0]))
		text, err := windowsText.NewDecoder().Bytes(content)
		return strings.ReplaceAll(string(text), "\r", "<CR>") + failure(err)
	case "read-only":
		return failure(os.Chmod(filepath.Join(l.dir, args[0]), 0o400))
	case "rm":
		os.RemoveAll(filepath.Join(l.dir, args[0]))
	case "start", "start-alone", "start-cluster":
		return l.start(name)
	case "stricter-build":
		l.strict = append(l.strict, refuseLargePoolsAndColumns)
	case "refuse-ambiguous-lists":
		l.strict = append(l.strict, new(config.ListChecker).AmbiguousLists)
	case "stored-as": // replaces a word in the saved generation
		l.storeAs(args[0], args[1])
	case "restore":
		return l.applied(l.node.Config().RestoreObjects(ctx, api.Draft{Text: []byte(body)}, options))
	case "halt":
		l.halt()
	case "reload":
		return l.applied(l.node.Config().Reload(ctx, options))
	case "apply":
		return l.applied(l.node.Config().Apply(ctx, api.Draft{Text: []byte(body), Name: "new.yaml", Files: l.files(args)}, options))
	case "put":
		return l.applied(l.node.Config().PutFiles(ctx, l.files(args), options))
	case "confirm":
		return l.applied(l.node.Config().Confirm(ctx, options))
	case "release":
		return l.applied(l.node.Config().Release(ctx, option(args, "discard") != "", options))
	case "found":
		l.finder.set(strings.ReplaceAll(args[0], "_", " "), nil, args[1:]...)
	case "unfound":
		l.finder.set(strings.ReplaceAll(args[0], "_", " "), errors.New(strings.Join(args[1:], " ")))
	case "diff":
		done, err := l.node.Config().Diff(ctx, api.Draft{Text: []byte(strings.ReplaceAll(body, "DIR", l.dir)), Name: "new.yaml"})
		return l.applied(api.ChangeResult{
			Changes: done.Changes, Notes: done.Notes, Fatal: done.Fatal, Generation: l.node.Snapshot().Generation,
		}, err)
	case "adopt":
		return l.applied(l.node.Config().Adopt(ctx, options))
	case "rollback":
		to := ""
		if len(args) > 0 && !strings.Contains(args[0], "=") {
			to = args[0]
		}
		return l.applied(l.node.Config().Rollback(ctx, to, options))
	case "edit":
		e := api.BackendEdit{Action: args[0], ID: backendID(args[1]), RegisteredOnly: option(args, "deploy") != ""}
		if w := option(args, "weight"); w != "" {
			n, _ := strconv.Atoi(w)
			e.Weight = &n
		}
		return l.applied(l.node.Config().EditBackend(ctx, e, options))
	case "registered":
		s := l.node.Snapshot()
		for _, b := range s.Config.Pools[0].Backends {
			l.diary.add("%s weight %d registered %v", b.Address, b.Weight, b.Registered)
		}
		for _, r := range s.UnusedRegistrations() {
			l.diary.add("%s is unused: %v", r.ID, r.Why)
		}
	case "override":
		return l.override(args, options)
	case "drain", "undrain":
		return failure(l.node.DrainNode(ctx, plain(args), name == "drain", options))
	case "drain-listener", "undrain-listener":
		return failure(l.node.DrainListener(ctx, args[0], name == "drain-listener", options))
	case "drain-worker", "undrain-worker":
		return failure(l.node.DrainWorker(ctx, args[0], name == "drain-worker", options))
	case "leave":
		go func() { l.diary.add("left: %v", l.node.Leave(ctx)) }()
	case "upgrade":
		return failure(l.node.Upgrade(ctx, args[0], options))
	case "purge":
		nodes, err := l.node.PurgeCache(ctx, api.CachePurge{Tag: option(args, "tag"), Local: option(args, "local") != ""})
		for _, one := range nodes {
			l.diary.add("%s %s %s", one.Node, one.State, one.Detail)
		}
		return failure(err)
	case "refuse":
		l.workers.set(func() { l.workers.refuse = strings.Join(args, " ") })
	case "reads": // how often the node has read the counters of the workers since the last time
		l.workers.set(func() {
			if len(args) == 0 { // "reads reset" omits the number: a timeout that ends with a tick makes it vary
				l.diary.add("workers: %d reads of the counters", l.workers.reads)
			}
			l.workers.reads = 0
		})
	case "lacking": // names of workers that receive no state
		l.workers.set(func() { l.workers.lacking = args })
	case "live":
		l.workers.set(func() {
			for i, c := range args[0] {
				l.workers.live[i] = c == '1'
			}
		})
	case "connections":
		n, _ := strconv.Atoi(args[0])
		l.workers.set(func() {
			l.workers.stats.Connections = n
			l.workers.stats.Samples = []stats.Sample{{
				Name: "lbd_connections", Labels: []string{"listener", "web"}, Gauge: true, Value: float64(n),
			}}
		})
	case "come-and-gone": // number of connections since the start
		n, _ := strconv.Atoi(args[0])
		l.workers.set(func() {
			l.workers.stats.Samples = []stats.Sample{{Name: "lbd_accepted_connections_total", Value: float64(n)}}
		})
	case "busy":
		n, _ := strconv.Atoi(args[1])
		l.workers.set(func() { l.workers.stats.Backends = []stats.BackendLoad{{ID: backendID(args[0]), Active: n}} })
	case "health":
		h := terms.Unknown
		h.UnmarshalText([]byte(args[1]))
		l.monitor.set(backendID(args[0]), h)
		l.node.Note(terms.Event{Kind: "backend." + args[1], Subject: args[0]})
	case "asking":
		l.monitor.mu.Lock()
		l.monitor.asking = nil
		for _, id := range args {
			l.monitor.asking = append(l.monitor.asking, backendID(id))
		}
		l.monitor.mu.Unlock()
		l.node.Wake()
	case "datapath":
		var err error
		if args[0] != "ok" {
			err = errors.New(strings.Join(args, " "))
		}
		l.path.set(err)
	case "epoch":
		l.cluster.mu.Lock()
		l.cluster.epochs = []steering.Epoch{epoch(args)}
		l.cluster.mu.Unlock()
		l.cluster.changed <- struct{}{}
	case "peer-record":
		l.cluster.mu.Lock()
		var log struct{ ID string }
		_ = json.Unmarshal(l.cluster.Body("edge-1", "purges"), &log) // there is none before the first purge
		l.cluster.Inject("edge-2", args[0], []byte(strings.ReplaceAll(strings.TrimSpace(body), "LOG", log.ID)))
		l.cluster.mu.Unlock()
		l.cluster.changed <- struct{}{}
	case "set-clock": // changes the wall clock by a duration; the monotonic one continues
		d, err := time.ParseDuration(args[0])
		if err != nil {
			l.t.Fatal(err)
		}
		l.clock.Add(int64(d))
	case "wait":
		d, err := time.ParseDuration(args[0])
		if err != nil {
			l.t.Fatal(err)
		}
		time.Sleep(d) // advances the clock of the bubble
	case "progress":
		all, err := l.node.BackendDrain(ctx, backendID(args[0]))
		return fmt.Sprintf("%+v\n%s", all, failure(err))
	case "status":
		return l.status()
	case "history":
		return l.history()
	case "show":
		t, err := l.node.Config().Document(ctx, strings.Join(args, ""))
		return fmt.Sprintf("%s\n%s%s", t.Generation, t.Text, failure(err))
	case "events":
		return l.events()
	default:
		l.t.Fatalf("no command %q", name)
	}
	return ""
}

// plain returns the first argument that is no option.
func plain(args []string) string {
	for _, a := range args {
		if !strings.Contains(a, "=") {
			return a
		}
	}
	return ""
}

// files reads the files that the option files=A,B names.
func (l *lab) files(args []string) map[string]api.File {
	all := map[string]api.File{}
	for name := range strings.FieldsFuncSeq(option(args, "files"), func(r rune) bool { return r == ',' }) {
		name, from, _ := strings.Cut(name, "=") // as in lbctl config put
		content, err := os.ReadFile(filepath.Join(l.dir, cmp.Or(from, name)))
		if err != nil {
			l.t.Fatal(err)
		}
		all[name] = api.File{Content: content}
	}
	return all
}

// certificate writes NAME.pem and NAME.key.
func (l *lab) certificate(name, good string, more []string) {
	d, err := time.ParseDuration(good)
	if err != nil {
		l.t.Fatal(err)
	}
	if err := certtest.SelfSigned(d, append([]string{name + ".example"}, more...)...).Write(l.dir, name); err != nil {
		l.t.Fatal(err)
	}
}

func option(args []string, name string) string {
	for _, a := range args {
		if a == name {
			return name
		}
		if v, ok := strings.CutPrefix(a, name+"="); ok {
			return v
		}
	}
	return ""
}

func (l *lab) start(how string) string {
	l.workers = newFakeSupervisor(l.diary)
	l.monitor = &fakeMonitor{diary: l.diary, health: map[terms.BackendID]terms.Health{}}
	l.path = &fakeDatapath{diary: l.diary}
	if l.cluster == nil { // the other node keeps its records
		l.cluster = newFakeCluster(l.diary)
	}
	l.cluster.epochs = nil
	l.origin.File, l.origin.Refuse = l.file, l.strict
	state, err := Load(l.origin)
	if err != nil {
		return failure(err)
	}
	o := Options{
		Now:   l.now,
		State: state, Supervisor: l.workers, Monitor: l.monitor, Discovery: l.finder, Log: slog.New(slog.DiscardHandler),
		Addresses: func() ([]netip.Addr, error) { return []netip.Addr{netip.MustParseAddr("10.0.0.11")}, nil },
	}
	if how != "start-alone" {
		o.Datapath = l.path
	} else {
		o.DatapathError = errors.New("needs CAP_BPF")
	}
	if how == "start-cluster" {
		o.Cluster = l.cluster
	}
	l.state = state
	l.node, err = New(o)
	if err != nil {
		unlockAndClose(state)
		return failure(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- l.node.Run(ctx) }()
	l.stop = func() { cancel(); <-ended; unlockAndClose(state) }
	synctest.Wait()
	select {
	case err := <-ended:
		ended <- err
		l.halt()
		return failure(err)
	default:
	}
	return ""
}

// unlockAndClose closes s so that the next Load can lock data_dir at once. Close alone does not guarantee that: a program
// that reads /proc/PID/fd keeps the file open for a moment, and a test in simulated time cannot wait for it.
func unlockAndClose(s *State) {
	if s.lock != nil {
		_ = unix.Flock(int(s.lock.Fd()), unix.LOCK_UN)
	}
	s.Close()
}

// now combines the wall clock of the script with a monotonic one, as time.Now does outside
// a bubble. Package time has no function for that.
func (l *lab) now() time.Time {
	t := time.Now()
	wall := t.Unix() + l.clock.Load()/int64(time.Second) - time.Date(1885, 1, 1, 0, 0, 0, 0, time.UTC).Unix()
	raw := (*struct {
		wall uint64
		ext  int64
	})(unsafe.Pointer(&t))
	raw.wall, raw.ext = 1<<63|uint64(wall)<<30|uint64(t.Nanosecond()), t.UnixNano()-time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()
	return t
}

func (l *lab) halt() {
	if l.stop != nil {
		l.stop()
		l.stop = nil
	}
}

func failure(err error) string {
	if err == nil {
		return ""
	}
	text := "error: " + err.Error() + "\n"
	if e := (*Error)(nil); errors.As(err, &e) && e.Hint != "" {
		text += "hint: " + e.Hint + "\n"
	}
	return text
}

func (l *lab) applied(a api.ChangeResult, err error) string {
	if err != nil {
		return failure(err)
	}
	text := fmt.Sprintf("generation %s changed %v\n", a.Generation, a.Changed)
	for _, c := range a.Changes {
		text += "  " + c.Text + "\n"
		if c.Breaks != "" {
			text += "    breaks: " + c.Breaks + "\n"
		}
	}
	if a.File != "" {
		text += "  in " + a.File + "\n"
	}
	if len(a.Followed) > 0 {
		text += "  follows " + strings.Join(a.Followed, " ") + "\n"
	}
	for _, arguments := range a.Unfollowed {
		text += "  put " + strings.Join(arguments, " ") + "\n"
	}
	for _, n := range a.Notes {
		text += "  note: " + n.Message + "\n"
	}
	for _, line := range slices.Concat(a.Fatal, a.NotInForce) {
		text += "  " + line + "\n"
	}
	if a.Trial != nil {
		text += "  on trial: " + a.Trial.Back.String() + " returns\n"
	}
	for _, v := range a.Nodes {
		text += strings.TrimRight(fmt.Sprintf("  %s %s %s", v.Node, v.State, v.Detail), " ") + "\n"
	}
	return text
}

func (l *lab) override(args []string, options api.ChangeOptions) string {
	o := api.BackendOverride{ID: backendID(args[1])}
	yes, no := true, false
	switch args[0] {
	case "drain":
		o.Drain = &yes
	case "undrain":
		o.Drain, o.Disable = &no, &no
	case "disable":
		o.Disable = &yes
	case "weight":
		w, _ := strconv.Atoi(args[2])
		o.Weight = &w
	}
	return failure(l.node.SetBackendOverride(l.t.Context(), o, options))
}

func (l *lab) status() string {
	s := l.node.Snapshot()
	text := fmt.Sprintf("generation %s owner %s ready %v draining %v empty %v overdue %v\n",
		s.Generation, s.Owner, s.Ready, s.Drain.Draining, s.Drain.Empty, s.Drain.Overdue)
	for _, p := range s.Problems {
		text += fmt.Sprintf("problem %s: %s (%s)\n", p.Subject, p.Text, p.Do)
	}
	for _, n := range s.Notes {
		text += "note " + n + "\n"
	}
	return text
}

func (l *lab) history() string {
	var text string
	for _, p := range l.node.Config().History(l.t.Context()) {
		text += fmt.Sprintf("%s %s by %s owner %s current %v %s\n", p.Generation, p.Action, p.By, p.Owner, p.Current, p.Error)
	}
	return text
}

func (l *lab) events() string {
	var text string
	list, _ := l.node.Events(0)
	for _, e := range list {
		text += fmt.Sprintf("%d %s %s %s\n", e.Seq, e.Kind, e.Subject, e.Detail)
	}
	return text
}

// windowsText is the encoding that PowerShell 5 writes.
var windowsText = unicode.UTF16(unicode.LittleEndian, unicode.ExpectBOM)
