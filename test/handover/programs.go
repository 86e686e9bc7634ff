package main

import (
	"embed"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/websocket"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

//go:embed programs
var programs embed.FS

// installers has the commands that prepare the clients of a program. pom.xml has the version of Jetty.
var installers = map[string][]string{
	"node":   {"npm install --prefix . --ignore-scripts --no-audit --no-fund ws@8.23.4"},
	"grpcio": {"pip install -q --upgrade --target python grpcio==1.86.1"},
	"java":   javaInstaller,
	"jetty":  javaInstaller,
}

var javaInstaller = []string{"mvn -q -B dependency:copy-dependencies -DoutputDirectory=jars", "javac -cp jars/* Client.java"}

// install prepares the programs of the rows in the user's cache directory, and returns their directory.
func install(rows []row) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir, err := unpack(filepath.Join(cache, "cirque-bench"))
	if err != nil {
		return "", err
	}
	for _, r := range rows {
		program, _, _ := strings.Cut(r.name, "-")
		for _, line := range installers[program] {
			words := strings.Fields(line)
			done := filepath.Join(dir, words[0]+".done")
			if previous, _ := os.ReadFile(done); string(previous) == line {
				continue
			}
			c := exec.Command(words[0], words[1:]...)
			c.Dir = dir
			if out, err := c.CombinedOutput(); err != nil {
				return "", fmt.Errorf("%s: %w (apt install default-jdk maven npm python3-pip)\n%s", line, err, out)
			}
			if err := os.WriteFile(done, []byte(line), 0o644); err != nil {
				return "", err
			}
		}
	}
	return dir, nil
}

// unpack writes the files of programs. If one has changed, the commands for Java run again.
func unpack(cache string) (string, error) {
	dir := filepath.Join(cache, "handover")
	files, err := programs.ReadDir("programs")
	err = errors.Join(err, os.MkdirAll(dir, 0o755))
	for _, f := range files {
		path := filepath.Join(dir, f.Name())
		text, unread := programs.ReadFile("programs/" + f.Name())
		if previous, _ := os.ReadFile(path); !slices.Equal(previous, text) {
			err = errors.Join(err, unread, os.RemoveAll(filepath.Join(dir, "mvn.done")), os.RemoveAll(filepath.Join(dir, "javac.done")),
				os.WriteFile(path, text, 0o644))
		}
	}
	return dir, err
}

// command returns a program that ends with the holder, and so do its children.
func (h *holder) command(in io.Reader, out io.Writer, words ...string) *exec.Cmd {
	c := exec.CommandContext(h.ctx, words[0], words[1:]...)
	c.Dir, c.Stdin, c.Stdout, c.Stderr = h.e.work, in, out, &h.stderr
	c.Env = append(os.Environ(), "no_proxy=*", "PYTHONPATH=python", "CA="+h.e.site.file("ca.pem"))
	if h.identified {
		c.Env = append(c.Env, "CERTIFICATE="+h.e.site.file("client.both"))
	}
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	return c
}

// script returns a client whose last argument is the URL.
func script(words ...string) client {
	return func(h *holder, in io.Reader, out io.Writer) error {
		return h.command(in, out, slices.Concat(words, []string{h.url()})...).Run()
	}
}

func python(mode string) client { return script("python3", "client.py", mode) }
func node(mode string) client   { return script("node", "client.js", mode) }

func java(mode string) client {
	return script("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-cp", ".:jars/*", "Client", mode)
}

func curl(flags ...string) client {
	return func(h *holder, in io.Reader, out io.Writer) error {
		words := []string{"curl", "-sS", "--fail", "--no-buffer", "--cacert", h.e.site.file("ca.pem")}
		if h.verb == verbUpload {
			words = append(words, "--upload-file", "-")
		}
		return script(slices.Concat(words, flags)...)(h, in, out)
	}
}

func sClient(flags ...string) client {
	return func(h *holder, in io.Reader, out io.Writer) error {
		words := []string{"openssl", "s_client", "-quiet", "-no_ign_eof", "-verify_quiet", "-verify_return_error",
			"-CAfile", h.e.site.file("ca.pem"), "-servername", serverName, "-connect", h.e.site.listeners[h.listener]}
		if h.identified {
			words = append(words, "-cert", h.e.site.file("client.both"))
		}
		return h.command(in, out, append(words, flags...)...).Run()
	}
}

// updateKeys makes s_client send a KeyUpdate that requests one in return. It discards other input of the same read.
func (h *holder) updateKeys(to io.Writer) error {
	before := h.stderr.size()
	if _, err := io.WriteString(to, "K\n"); err != nil {
		return err
	}
	poll.Until(h.e.patience, time.Millisecond, func() bool { return h.stderr.size() > before })
	if !strings.HasSuffix(h.stderr.tail(), "KEYUPDATE") {
		return errors.New("s_client does not confirm the KeyUpdate")
	}
	return nil
}

// chromium opens a page whose input and output is a WebSocket that does not pass the proxy.
func chromium(h *holder, in io.Reader, out io.Writer) error {
	ended := make(chan error, 2)
	mux := http.NewServeMux()
	mux.Handle("/programs/", http.FileServerFS(programs))
	mux.Handle("/pipe", websocket.Handler(func(c *websocket.Conn) {
		go func() { ended <- eachLine(in, func(line []byte) error { _, err := c.Write(line); return err }) }()
		_, err := io.Copy(out, c)
		ended <- err
	}))
	page, err := rig.HTTPOrigin(&http.Server{Handler: mux})
	if err != nil {
		return err
	}
	defer page.Close()
	c := h.command(nil, nil, "chromium", "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-dev-shm-usage", "--no-proxy-server",
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1", "--ignore-certificate-errors",
		"--remote-debugging-port=0", "--user-data-dir="+h.e.site.file(h.name),
		"http://"+page.Addr+"/programs/client.html?"+url.Values{"verb": {h.verb}, "url": {h.url()}}.Encode())
	if err := c.Start(); err != nil {
		return err
	}
	defer c.Cancel()
	exited := make(chan error, 1)
	go func() { exited <- c.Wait() }()
	select {
	case err := <-ended:
		return err
	case err := <-exited:
		return errors.Join(errors.New("chromium has exited"), err)
	}
}
