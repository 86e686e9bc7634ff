// Package programtest builds and runs the programs of examples/programs, which are a module outside this one, for their
// tests and their benchmark.
package programtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// nobody runs the servers if root runs the test. PostgreSQL refuses root, and a program of root would use /run/lbd.
const nobody = 65534

// Site is a temporary directory with the programs, and the servers that run from it. Use it from one goroutine.
type Site struct {
	Dir     string
	daemons []*rig.Daemon
}

// Build builds all programs of the source tree at root.
func Build(root string) (*Site, error) {
	dir, err := os.MkdirTemp("", "programs")
	if err != nil {
		return nil, err
	}
	build := exec.Command("sh", "-c", `umask 022 && chmod 755 "$0" && go build -o "$0/" ./...`, dir)
	build.Dir = filepath.Join(root, "examples/programs")
	err = run(build)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return &Site{Dir: dir}, nil
}

// Close ends the servers and removes the directory.
func (s *Site) Close() {
	for _, d := range slices.Backward(s.daemons) {
		d.Stop(3 * time.Second)
	}
	os.RemoveAll(s.Dir)
}

// Program is a running program. Set LBCtl before using lbctl.
type Program struct {
	*rig.Node
	Addr string // the address that the program listens on
}

// Start runs a program with further variables, and waits for its listener. If core is not negative, it runs only there.
func (s *Site) Start(name string, core int, env ...string) (*Program, error) {
	home, err := s.NewHome()
	if err != nil {
		return nil, err
	}
	p := &Program{rig.NewNode(filepath.Join(s.Dir, name), home), rig.FreeAddr()}
	c := exec.Command(p.Binary)
	if core >= 0 {
		c = rig.Pin(core, c)
	}
	c.Env = append(env, "LISTEN="+p.Addr, "XDG_RUNTIME_DIR="+home, "XDG_STATE_HOME="+home+"/state")
	p.Supervisor, err = rig.StartDaemon(Unprivileged(c, home), p.Log)
	if err != nil {
		return nil, err
	}
	s.daemons = append(s.daemons, p.Supervisor)
	err = rig.AwaitListener(p.Addr)
	if sockets, _ := filepath.Glob(home + "/lbd*/lbd.sock"); err == nil && len(sockets) == 1 { // run_dir has the program's name in it
		err = os.Symlink(filepath.Dir(sockets[0]), home+"/run")
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", name, err, rig.LogTail(p.Log))
	}
	return p, nil
}

// Database is a PostgreSQL server with the table of the program tenants.
type Database struct {
	URL string
	CA  *certtest.Authority // has issued the certificates of the tenants
}

// StartDatabase runs Debian's PostgreSQL with these tenants: their backends by host.
func (s *Site) StartDatabase(tenants map[string]string) (*Database, error) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(found) == 0 {
		return nil, errors.New("the package postgresql is not installed")
	}
	home, err := s.NewHome()
	if err != nil {
		return nil, err
	}
	err = run(Unprivileged(exec.Command(found[0]+"/initdb", "--no-sync", "--no-locale", "-U", "postgres", "-D", "data"), home))
	if err != nil {
		return nil, err
	}
	server, err := rig.StartDaemon(Unprivileged(exec.Command(found[0]+"/postgres", "-F", "-D", "data", "-h", "", "-k", home), home),
		home+".log")
	if err != nil {
		return nil, err
	}
	s.daemons = append(s.daemons, server)
	db := &Database{URL: "user=postgres host=" + home, CA: certtest.New("tenants")}
	err = rig.Until(context.Background(), time.Minute, func() error {
		return db.Exec("create table tenants (host text primary key, address text not null, pem text not null)")
	})
	if err != nil {
		return nil, err
	}
	return db, db.Add(tenants)
}

// Add inserts tenants, each with a new certificate.
func (db *Database) Add(tenants map[string]string) error {
	var rows []string
	for host, address := range tenants {
		pair := db.CA.Issue(24*time.Hour, host, host)
		rows = append(rows, fmt.Sprintf("('%s', '%s', '%s%s')", host, address, pair.Cert, pair.Key))
	}
	return db.Exec("insert into tenants values " + strings.Join(rows, ",\n"))
}

// Exec runs a statement.
func (db *Database) Exec(statement string) error {
	c := exec.Command("psql", "-X", "-v", "ON_ERROR_STOP=1", db.URL)
	c.Stdin = strings.NewReader(statement + ";\n")
	return run(c)
}

// NewHome creates a directory for the user of Unprivileged.
func (s *Site) NewHome() (string, error) {
	home, err := os.MkdirTemp(s.Dir, "")
	if err == nil && os.Getuid() == 0 {
		err = os.Chown(home, nobody, nobody)
	}
	return home, err
}

// Unprivileged returns a command that runs c in a directory, and not as root.
func Unprivileged(c *exec.Cmd, home string) *exec.Cmd {
	if os.Getuid() == 0 {
		env := c.Env
		c = exec.Command("setpriv",
			append([]string{fmt.Sprint("--reuid=", nobody), fmt.Sprint("--regid=", nobody), "--clear-groups"}, c.Args...)...)
		c.Env = env
	}
	c.Dir = home
	return c
}

func run(c *exec.Cmd) error {
	out, err := c.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w\n%s", c, err, out)
	}
	return nil
}
