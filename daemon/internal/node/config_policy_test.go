package node

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/sharedconfig"
	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

const (
	policySettings = "node: { name: edge-1, data_dir: DIR/data }\n"
	policyListener = `listeners: { web: { bind: ":443", protocol: https, tls: { certificates: { cert: shop.pem, key: shop.key } } } }`
	policyObjects  = policyListener + `
include: [shop.yaml]
protect: { block: [{ file: block.lst }] }
pools: { app: { check: { tcp: true }, backends: [{ address: "10.0.0.1:80", weight: 1 }, { address: "10.0.0.2:80", weight: 0 }] } }
`
)

// A harm breaks one rule, in each form in which an edit can do that.
type harm struct {
	says    string            // a part of the message
	text    []string          // replacements in policyObjects
	files   map[string]string // maps the files in use to those that have the harmful contents
	backend string            // a command for a backend
	prepare func(policyLab)   // precedes the edit
}

var harms = [rules]harm{
	unloadedEditRule: {says: "has edits that are not in use", backend: "set app/10.0.0.1:80 weight=2",
		prepare: func(l policyLab) { l.must("file", policySettings+policyObjects+"# edited\n") }},
	refusalRule: {says: "error", text: []string{"block.lst", "columns.lst"}, files: map[string]string{"block.lst": "columns.lst"},
		backend: "add app/10.0.0.3:80"},
	noListenersRule: {says: "neither listeners nor services", text: []string{policyListener, "", "include: [shop.yaml]", ""}},
	undonePutRule: {says: "conflicts with the content", prepare: func(l policyLab) {
		l.run(command{words: []string{"put", "files=block.lst=more.lst"}}) // it fails unless the configuration is shared
	}},
	certificateRule: {says: "expired", text: []string{"shop.pem", "expired.pem", "shop.key", "expired.key"},
		files: map[string]string{"shop.pem": "expired.pem", "shop.key": "expired.key"}},
	fatalNoteRule: {says: "never end", text: []string{"block.lst", "loop.lst"}, files: map[string]string{"block.lst": "loop.lst"}},
	lostHostRule: {says: "no certificate is left", text: []string{"shop.pem", "other.pem", "shop.key", "other.key"},
		files: map[string]string{"shop.pem": "other.pem", "shop.key": "other.key"}},
	emptiedListRule: {says: "has become empty", text: []string{"block.lst", "empty.lst"},
		files: map[string]string{"block.lst": "empty.lst"}},
	lostRoutesRule:  {says: "no route is left", text: []string{"include: [shop.yaml]", ""}},
	hiddenRouteRule: {says: "takes all requests", text: []string{"[shop.yaml]", "[all.yaml, shop.yaml]"}},
	discoveryFileRule: {says: "missing.yaml does not exist",
		text: []string{"check: {", "discover: { file: DIR/missing.yaml }, check: {"}},
	strandedRule:      {says: "last usable backend", text: []string{"weight: 1", "weight: 0"}, backend: "remove app/10.0.0.1:80"},
	undoneRenewalRule: {says: "is older", files: map[string]string{"shop.pem": "older.pem", "shop.key": "older.key"}},
}

// The outcomes of an edit.
const (
	accepted = '-'
	reported = 'n'
	forcible = 'F'
	rejected = 'R'
)

// editDrivers has the outcome of each kind of edit for each rule, and a function that makes such an edit.
var editDrivers = [editKinds]struct {
	want string
	run  func(policyLab) byte
}{
	validateEdit: {"-R--nn-------", policyLab.validate},
	startEdit:    {"--R-nnnnnnnn-", policyLab.restart},
	reloadEdit: {"-RF-FFFFFFFF-", func(l policyLab) byte {
		l.begin().writeHarm()
		return l.outcomeOf(func(a api.ChangeOptions) (api.ChangeResult, error) { return l.lc().Reload(l.t.Context(), a) })
	}},
	diskEdit:   {"-R--F-FF-----", func(l policyLab) byte { return l.changeFiles("reload") }},
	followEdit: {"-R--FFFF----F", func(l policyLab) byte { return l.changeFiles("put", "adopt") }},
	diffEdit: {"-RFFFFFFFFFFF", func(l policyLab) byte {
		done, err := l.begin("adopt").lc().Diff(l.t.Context(), l.harmfulDraft())
		if err != nil {
			return rejected
		}
		return l.ifSaid(strings.Join(done.Fatal, "\n"), forcible)
	}},
	applyEdit: {"-RFFFFFFFFFFF", func(l policyLab) byte {
		d := l.begin("adopt").harmfulDraft()
		return l.outcomeOf(func(a api.ChangeOptions) (api.ChangeResult, error) { return l.lc().Apply(l.t.Context(), d, a) })
	}},
	putEdit: {"-R--FFFF-----", func(l policyLab) byte {
		if l.harm.files == nil {
			return accepted
		}
		files := l.begin("adopt").harmfulFiles()
		return l.outcomeOf(func(a api.ChangeOptions) (api.ChangeResult, error) { return l.lc().PutFiles(l.t.Context(), files, a) })
	}},
	backendEdit:     {"-R---------F-", func(l policyLab) byte { return l.editBackend("adopt") }},
	backendFileEdit: {"RR---------F-", func(l policyLab) byte { return l.editBackend() }},
	registerEdit: {"-----------F-", func(l policyLab) byte {
		pools := `pools: { app: { register: { networks: 10.0.0.0/24, ports: 80 } } }`
		l.beginWith(policyObjects[:strings.Index(policyObjects, "pools:")]+pools, "edit add app/10.0.0.1:80")
		return l.runBackendCommand()
	}},
	adoptEdit: {"R------------", func(l policyLab) byte {
		l.beginHarmful()
		return l.outcomeOf(func(a api.ChangeOptions) (api.ChangeResult, error) { return l.lc().Adopt(l.t.Context(), a) })
	}},
	releaseEdit: {"-RF-FFFFFFFF-", func(l policyLab) byte {
		l.begin("adopt").writeHarm()
		return l.outcomeOf(func(a api.ChangeOptions) (api.ChangeResult, error) { return l.lc().Release(l.t.Context(), true, a) })
	}},
	rollbackEdit: {"--F-FFFFFFFF-", func(l policyLab) byte { return l.goBack(0) }},
	abandonEdit:  {"-----------F-", func(l policyLab) byte { return l.goBack(time.Hour) }},
	restoreEdit: {"--F-FFFFFFFF-", func(l policyLab) byte {
		d := l.begin("adopt").harmfulDraft()
		return l.outcomeOf(func(a api.ChangeOptions) (api.ChangeResult, error) { return l.lc().RestoreObjects(l.t.Context(), d, a) })
	}},
	revertEdit: {"-------------", func(l policyLab) byte {
		l.repair(time.Second)
		l.must("wait 10s", "")
		if l.lc().current().trial != nil {
			return rejected
		}
		return accepted
	}},
	revisionEdit: {"-------------", func(l policyLab) byte {
		d := l.begin("adopt").harmfulDraft()
		files, _ := sharedfiles.New(d.Files) // they are small
		return l.outcomeOf(func(a api.ChangeOptions) (api.ChangeResult, error) {
			return l.lc().changeHere(l.t.Context(), edit{kind: revisionEdit, ChangeOptions: a, next: func(now running) (source, error) {
				return now.at(sharedconfig.Document{Text: d.Text}, files), nil
			}})
		})
	}},
	poolsEdit: {"-------------", func(l policyLab) byte {
		if err := l.begin().lc().SetPools(l.t.Context(), l.expanded(l.harmfulText())); err != nil {
			return rejected
		}
		return accepted
	}},
	discoveryEdit: {"-------------", func(l policyLab) byte {
		l.beginHarmful()
		if _, err := l.lc().switchTo(l.t.Context(), l.lc().current(), edit{kind: discoveryEdit}); err != nil {
			return rejected
		}
		return accepted
	}},
}

func TestEachKindOfEditPassesTheRulesOfItsRow(t *testing.T) {
	t.Parallel()
	for kind := validateEdit; kind < editKinds; kind++ {
		driver := editDrivers[kind]
		if driver.run == nil || len(driver.want) != int(rules) || slices.Contains(policy[kind][:], undecided) {
			t.Fatalf("kind %d lacks a driver, an outcome or a verdict", kind)
		}
		for r, h := range harms {
			if h.says == "" {
				t.Fatalf("rule %d has no harmful input", r)
			}
			withStoppedLab(t, func(l followLab) {
				if got := driver.run(policyLab{l, h}); got != driver.want[r] {
					l.t.Errorf("kind %d, rule %d (%s): got %c, want %c", kind, r, h.says, got, driver.want[r])
				}
			})
		}
	}
}

// policyLab is a node that meets one harm.
type policyLab struct {
	followLab
	harm harm
}

func (l policyLab) lc() *Lifecycle { return l.node.Config() }

func (l policyLab) awaitServing() {
	if err := l.node.AwaitServing(l.t.Context()); err != nil {
		l.t.Fatal(err)
	}
}

func (l policyLab) writeFiles() {
	for _, line := range []string{"shop 2000h", "older 1000h shop.example", "expired -1h shop.example", "other 2000h"} {
		l.must("certificate "+line, "")
	}
	for name, content := range map[string]string{
		"block.lst": "10.1.0.1\n", "more.lst": "10.1.0.2\n", "columns.lst": "10.1.0.1 x\n", "loop.lst": "10.6.6.6\n", "empty.lst": "",
		"shop.yaml": "routes: [{ match: { host: shop.example }, pool: app }]\n", "all.yaml": "routes: [{ pool: app }]\n",
	} {
		l.must("write "+name, content)
	}
	l.must("stricter-build", "")
	l.origin.Probe = func(_ *config.Config, files map[string][]byte) (all config.Errors, _ error) {
		for _, content := range files {
			if bytes.HasPrefix(content, []byte("10.6.6.6")) {
				all = append(all, config.FatalNote("", "", "the redirects never end"))
			}
		}
		return all, nil
	}
}

// beginWith starts the node with a text, runs the commands, and prepares the harm.
func (l policyLab) beginWith(objects string, commands ...string) policyLab {
	l.writeFiles()
	l.must("file", policySettings+objects)
	l.must("start", "")
	l.awaitServing()
	for _, c := range commands {
		l.must(c, "")
	}
	if l.harm.prepare != nil {
		l.harm.prepare(l)
	}
	return l
}

func (l policyLab) begin(commands ...string) policyLab {
	return l.beginWith(policyObjects, commands...)
}

func (l policyLab) beginHarmful(commands ...string) { l.beginWith(l.harmfulText(), commands...) }

func (l policyLab) harmfulText() string {
	return strings.NewReplacer(l.harm.text...).Replace(policyObjects)
}

func (l policyLab) harmfulFiles() map[string]api.File {
	all := map[string]api.File{}
	for name, from := range l.harm.files {
		all[name] = api.File{Content: []byte(l.must("cat "+from, ""))}
	}
	return all
}

// writeHarm puts the harm on the disk, as a text if it has that form.
func (l policyLab) writeHarm() {
	l.must("file", policySettings+l.harmfulText())
	if l.harm.text == nil {
		l.writeHarmfulFiles()
	}
}

func (l policyLab) writeHarmfulFiles() {
	for name, f := range l.harmfulFiles() {
		l.must("write "+name, string(f.Content))
	}
}

func (l policyLab) expanded(objects string) []byte {
	text, err := config.Include(l.file, []byte(strings.ReplaceAll(policySettings+objects, "DIR", l.dir)), nil)
	if err != nil {
		l.t.Fatal(err)
	}
	return text
}

// draft returns what lbctl would send.
func (l policyLab) draft(objects string) api.Draft {
	d := api.Draft{Name: "new.yaml", Text: config.Objects(l.expanded(objects))}
	d.Files = l.files([]string{"files=" + strings.Join(l.lc().NamedFiles(d).Names, ",")})
	return d
}

func (l policyLab) harmfulDraft() api.Draft {
	if l.harm.text == nil {
		l.writeHarmfulFiles()
	}
	return l.draft(l.harmfulText())
}

func (l policyLab) ifSaid(text string, outcome byte) byte {
	if strings.Contains(text, l.harm.says) {
		return outcome
	}
	return accepted
}

// outcomeOf runs a command without --force, and then with it. Each time, a dry run must agree.
func (l policyLab) outcomeOf(command func(api.ChangeOptions) (api.ChangeResult, error)) byte {
	for _, try := range []struct {
		isForced bool
		outcome  byte
	}{{false, accepted}, {true, forcible}} {
		_, dry := command(api.ChangeOptions{Force: try.isForced, DryRun: true})
		_, err := command(api.ChangeOptions{Force: try.isForced})
		if failure(dry) != failure(err) {
			l.t.Errorf("%s: the dry run returned %v, and the command %v", l.harm.says, dry, err)
		}
		if err == nil {
			return try.outcome
		}
		if !strings.Contains(err.Error(), l.harm.says) {
			l.t.Errorf("the error does not say %q: %v", l.harm.says, err)
		}
	}
	return rejected
}

func (l policyLab) validate() byte {
	l.writeFiles()
	l.writeHarm()
	o := Origin{File: l.file, Refuse: l.strict, Probe: l.origin.Probe}
	c, _, err := o.Parse()
	if err != nil {
		l.t.Fatal(err)
	}
	files, err := c.ReadFiles(config.FileOptions{Read: Reader(l.file)})
	if cmp.Or(err, o.Validate(c, files)) != nil {
		return rejected
	}
	return l.ifSaid(o.Notes(c, files).Error(), reported)
}

func (l policyLab) restart() byte {
	l.begin().halt()
	l.writeHarm()
	l.must("start", "")
	l.awaitServing()
	if l.state.Rejected() != nil {
		return rejected
	}
	return l.ifSaid(l.node.Snapshot().Reload.harm, reported)
}

// changeFiles changes files on the disk. If the node holds them back, it runs a command with --force.
func (l policyLab) changeFiles(forced string, commands ...string) byte {
	if l.harm.files == nil {
		return accepted
	}
	l.begin(commands...).writeHarmfulFiles()
	var names []string
	for name := range l.harm.files {
		names = append(names, name)
	}
	isInUse := func() bool { return l.must("content "+names[0], "") == l.must("cat "+names[0], "") }
	l.must("wait 10s", "")
	if isInUse() {
		return accepted
	}
	l.run(command{words: []string{forced, "force=yes", "files=" + strings.Join(names, ",")}})
	if isInUse() {
		return forcible
	}
	return rejected
}

func (l policyLab) editBackend(commands ...string) byte {
	return l.begin(commands...).runBackendCommand()
}

func (l policyLab) runBackendCommand() byte {
	if l.harm.backend == "" {
		return accepted
	}
	words := strings.Fields(l.harm.backend)
	b := api.BackendEdit{Action: words[0], ID: backendID(words[1]), Weight: new(2)}
	return l.outcomeOf(func(a api.ChangeOptions) (api.ChangeResult, error) { return l.lc().EditBackend(l.t.Context(), b, a) })
}

// repair replaces a shared configuration that has the harm.
func (l policyLab) repair(confirm time.Duration) {
	l.beginHarmful("adopt")
	d := l.draft(policyObjects + "# repaired\n")
	if _, err := l.lc().Apply(l.t.Context(), d, api.ChangeOptions{Force: true, Confirm: confirm}); err != nil {
		l.t.Fatal(err)
	}
}

func (l policyLab) goBack(confirm time.Duration) byte {
	l.repair(confirm)
	return l.outcomeOf(func(a api.ChangeOptions) (api.ChangeResult, error) { return l.lc().Rollback(l.t.Context(), "", a) })
}

func TestADryRunFailsIfTheWorkersCannotBuildTheEdit(t *testing.T) {
	t.Parallel()
	withFollowLab(t, followedObjects, func(followLab) {}, func(l followLab) {
		l.must("refuse address already in use", "")
		moved := strings.Replace(followedObjects, ":443", ":444", 1)
		if got := l.command("apply", []string{"dry=yes"}, moved); !strings.Contains(got, "in use") {
			t.Errorf("the dry run returned %q", got)
		}
	})
}

func TestAnUpgradeStartsWithTheRunningTextAndLeavesAnEditToAReload(t *testing.T) {
	t.Parallel()
	withStoppedLab(t, func(f followLab) {
		l := policyLab{f, harms[lostRoutesRule]}.begin()
		l.halt()
		for _, isEdited := range []bool{false, true} {
			if isEdited {
				l.writeHarm()
			}
			s, err := Load(l.origin)
			if err != nil {
				t.Fatal(err)
			}
			if got := s.PostponeEdit(nil); got != isEdited || len(s.Config().Routes) != 1 || s.CanFallBack() {
				t.Errorf("edited: %v; postponed: %v, with %d routes", isEdited, got, len(s.Config().Routes))
			}
			unlockAndClose(s)
		}
	})
}

func TestANoteIsNotAddedByMovingIt(t *testing.T) {
	note := func(line int, message, excerpt string) *config.Error {
		return &config.Error{Line: line, Message: message, Excerpt: excerpt}
	}
	before := config.Errors{note(5, "the route on line 4 hides it", "- b"), note(7, "unused", "c: 1")}
	const hidden = "the route on line 5 hides it"
	after := config.Errors{note(6, hidden, "- a"), note(7, hidden, "  - b"), note(9, "unused", "c: 2")}
	if got := addedNotes(before, after); !slices.Equal(got, after[:1]) {
		t.Errorf("got %v", got)
	}
}
