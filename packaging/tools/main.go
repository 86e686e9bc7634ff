// Command tools builds the files of a release in dist/: packages, archives, container images,
// a bill of materials and signed checksums. packaging/nfpm.yaml lists the installed files.
// The same commit and the same version of Go give the same bytes.
//
// packaging/build starts it, in packaging/tools. It is a separate module, so that the more than 60 modules that its
// libraries need stay out of the product's go.mod.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"
)

const (
	dist  = "dist"
	stage = "dist/stage" // files that go into packages and images
)

// formats write one file for an architecture and return its name.
var formats = map[string]func(r release, arch string) (string, error){
	"deb":   func(r release, arch string) (string, error) { return r.nativePackage("deb", arch) },
	"rpm":   func(r release, arch string) (string, error) { return r.nativePackage("rpm", arch) },
	"tar":   release.archive,
	"image": release.image,
	"sbom":  release.materials,
}

type release struct {
	version string
	commit  string
	time    time.Time // the commit time, which all files in the packages get as well
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("packaging/build: ")
	version := flag.String("version", "", "`version` of the packages, instead of that in CHANGELOG.md")
	arches := flag.String("arch", runtime.GOARCH, "`architectures`, separated by commas")
	key := flag.String("key", "", "private key `file` of ssh-keygen that signs the checksums")
	flag.Usage = func() {
		fmt.Fprintln(flag.CommandLine.Output(), "usage: packaging/build [options] {deb|rpm|tar|image|sbom}...")
		flag.PrintDefaults()
	}
	flag.Parse()
	if err := build(*version, strings.Split(*arches, ","), flag.Args(), *key); err != nil {
		log.Fatal(err)
	}
}

func build(version string, arches, wanted []string, key string) error {
	if err := os.Chdir("../.."); err != nil {
		return err
	}
	r, err := sources(version)
	if err != nil {
		return err
	}
	defer os.RemoveAll(stage)
	if err := r.prepare(); err != nil {
		return err
	}
	var files []string
	for _, arch := range arches {
		if err := r.compile(arch); err != nil {
			return err
		}
		for _, name := range wanted {
			write, ok := formats[name]
			if !ok {
				return fmt.Errorf("unknown format %q", name)
			}
			file, err := write(r, arch)
			if err != nil {
				return fmt.Errorf("%s for %s: %w", name, arch, err)
			}
			fmt.Println(file)
			files = append(files, file)
		}
	}
	return checksums(files, key)
}

// sources reads the version, the commit and its time.
func sources(version string) (r release, err error) {
	if version == "" {
		if version, err = output("packaging/version"); err != nil {
			return r, err
		}
	}
	commit, err := output("git", "log", "-1", "--format=%H %ct")
	if err != nil {
		return r, err
	}
	hash, date, _ := strings.Cut(commit, " ")
	seconds, err := strconv.ParseInt(date, 10, 64)
	return release{version, hash, time.Unix(seconds, 0).UTC()}, err
}

// prepare stages the files that are equal for all architectures. guides sets the time of its folder, so
// it follows licenses.
func (r release) prepare() error {
	if err := os.RemoveAll(stage); err != nil {
		return err
	}
	for _, step := range []func() error{r.changelog, r.licenses, r.guides, r.manual, r.completions} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// compile builds the programs. Their environment is fixed, so that settings of a developer
// do not change the result.
func (r release) compile(arch string) error {
	return r.goCommand(arch, "build", "-ldflags=-s -w -X main.version="+r.version, "-o", stage+
		"/", "./cmd/lbd", "./cmd/lbctl", "./cmd/lbd-signer", "./cmd/lbd-store").Run()
}

func (r release) goCommand(arch string, args ...string) *exec.Cmd {
	c := exec.Command("go", args...)
	c.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH="+arch, "GOAMD64=v1", "GOARM64=v8.0", "GOEXPERIMENT=",
		"GOFLAGS=-tags=grpcnotrace -trimpath -buildvcs=false")
	c.Stderr = os.Stderr
	return c
}

// completions stages the shell completions. It runs a program that is built for this host, which may not be Linux.
func (r release) completions() error {
	for _, program := range []string{"lbd", "lbctl"} {
		for _, shell := range []string{"bash", "zsh", "fish"} {
			c := r.goCommand(runtime.GOARCH, "run", "./packaging/completion", program, shell)
			c.Env = append(c.Env, "GOOS=") // the default is the host's system
			text, err := c.Output()
			if err != nil {
				return fmt.Errorf("completions of %s for %s: %w", program, shell, err)
			}
			if err := write(filepath.Join(stage, "completions", program+"."+shell), text); err != nil {
				return err
			}
		}
	}
	return nil
}

func output(name string, args ...string) (string, error) {
	c := exec.Command(name, args...)
	c.Stderr = os.Stderr
	text, err := c.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return strings.TrimSpace(string(text)), nil
}

func write(file string, text []byte) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	return os.WriteFile(file, text, 0o644)
}
