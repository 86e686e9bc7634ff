package proxy

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A strong validator or a comparison proves that the second response begins with the same bytes, so its
// fetch continues the responses that the first one left incomplete.
func TestAnotherFetchContinuesTheResponsesOfABrokenOne(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 8\r\n"
	for _, test := range []struct{ name, first, second, want string }{
		{"the same version", head + "ETag: \"1\"\r\n\r\nabc", head + "ETag: \"1\"\r\n\r\nabcdeend", "abcdeend"},
		{"another version", head + "ETag: \"1\"\r\n\r\nabc", head + "ETag: \"2\"\r\n\r\nABCDEend", "abc"},
		{"an error", head + "ETag: \"1\"\r\n\r\nabc", "HTTP/1.1 500 Error\r\nContent-Length: 3\r\n\r\nend", "abc"},
		{"no validator", head + "\r\nabc", head + "\r\nabcdeend", "abcdeend"},
		{"a weak validator", head + "ETag: W/\"1\"\r\n\r\nabc", head + "ETag: W/\"1\"\r\n\r\nabcdeend", "abcdeend"},
		{"another beginning", head + "\r\nabc", head + "\r\nabCdeend", "abc"},
		{"another length", head + "\r\nabc", message("200 OK", "Cache-Control: max-age=60\r\n", "abcdefend"), "abc"},
		{"another type", head + "\r\nabc", head + "Content-Type: text/html\r\n\r\nabcdeend", "abc"},
		{"a stale copy", head + "\r\nabc", head + "Age: 60\r\n\r\nabcdeend", "abc"},
	} {
		t.Run(test.name, func(t *testing.T) {
			o := startStepped(t)
			l := cached(t, labOptions{threads: 2}, []string{"cache"}, o.addr)
			var clients []*peer
			for range 6 {
				clients = append(clients, l.dial().send(asking))
			}
			<-o.requests
			l.waiting(len(clients) + 1)
			o.say <- test.first
			for _, c := range clients {
				c.head()
				c.body(3)
			}
			o.say <- ""
			<-o.requests
			o.say <- test.second
			for i, c := range clients {
				if got := "abc" + c.body(len(test.want)-3); got != test.want {
					t.Errorf("client %d got %q, want %q", i, got, test.want)
				}
				if len(test.want) < 8 {
					c.wantClosed(t)
				}
			}
			if n := len(o.requests); n != 0 {
				t.Errorf("%d more requests", n)
			}
		})
	}
}

// Without a length, the end of the copy must not end a response that is longer already.
func TestACopyOfUnknownLengthIsCompared(t *testing.T) {
	t.Parallel()
	const head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nTransfer-Encoding: chunked\r\n\r\n"
	for second, want := range map[string]string{"5\r\nabcde": "2\r\nde\r\n0\r\n\r\n", "3\r\nabc": "0\r\n\r\n", "2\r\nab": ""} {
		o := startStepped(t)
		c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial().send(asking)
		o.say <- head + "3\r\nabc\r\n"
		c.head()
		c.body(len("3\r\nabc\r\n"))
		o.say <- ""
		o.say <- head + second + "\r\n0\r\n\r\n"
		if want == "" {
			c.wantClosed(t)
		} else if got := c.body(len(want)); got != want {
			t.Errorf("after %q, the client got %q, want %q", second, got, want)
		}
	}
}

// However many clients of a thread read a body that breaks each time, the backend gets one more
// request. Another thread may look later, when the second fetch has ended, and cause a third one.
func TestABodyIsFetchedOnceMoreOnly(t *testing.T) {
	t.Parallel()
	o := startStepped(t)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	var clients []*peer
	for range 6 {
		clients = append(clients, l.dial().send(asking))
	}
	<-o.requests
	l.waiting(len(clients) + 1)
	o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nETag: \"1\"\r\nContent-Length: 8\r\n\r\nabc"
	for _, c := range clients {
		c.head()
		if c.body(3) != "abc" {
			t.Error("a client got no part of the body")
		}
	}
	o.say <- ""
	<-o.requests
	o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nETag: \"1\"\r\nContent-Length: 8\r\n\r\nabcd"
	o.say <- ""
	for _, c := range clients {
		if got := c.readAll(); got != "" && got != "d" {
			t.Errorf("a client got %q", got)
		}
	}
	if n := len(o.requests); n != 0 {
		t.Errorf("%d more requests", n)
	}
}

const workerVariable = "L7_TEST_WORKER"

// TestWorkerProcess is a worker process of the test below: it prints its address and serves until it
// is killed.
func TestWorkerProcess(t *testing.T) {
	useRealClock(t, "processes that share a cache need the kernel's clock")
	backend := os.Getenv(workerVariable)
	if backend == "" {
		t.Skip("runs in a process of its own")
	}
	l := cached(t, labOptions{cache: os.NewFile(3, "cache")}, []string{"cache"}, backend)
	fmt.Println("address " + l.addr)
	time.Sleep(2 * patience)
}

// startWorker returns a worker process and its address.
func startWorker(t *testing.T, memory *os.File, backend string) (*exec.Cmd, string) {
	t.Helper()
	c := exec.Command(os.Args[0], "-test.run=^TestWorkerProcess$")
	c.Env = append(os.Environ(), workerVariable+"="+backend)
	c.ExtraFiles = []*os.File{memory}
	out, err := c.StdoutPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Process.Kill(); c.Wait() })
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if addr, ok := strings.CutPrefix(lines.Text(), "address "); ok {
			return c, addr
		}
	}
	t.Fatal("the worker process has printed no address")
	return nil, ""
}

// A worker is killed while it fetches a body of several slices, which the clients of three others
// read along. They get the whole body.
func TestClientsGetTheWholeBodyIfTheWorkerThatFetchesItIsKilled(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	useRealClock(t, "processes that share a cache need the kernel's clock")
	document, err := config.Parse([]byte("cache: { memory: 64MiB }\n"+pool("127.0.0.1:1")), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	memory, err := cache.OpenMemory(document, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	body := pattern(1 << 20)
	for n, test := range []struct {
		sent int
		etag string
	}{{0, `"1"`}, {1000, `"1"`}, {300 << 10, `"1"`}, {1<<20 - 1, `"1"`}, {0, `W/"1"`}, {1000, `W/"1"`}, {1<<20 - 1, `W/"1"`}} {
		sent := test.sent
		t.Run(fmt.Sprint(sent, " bytes of ", test.etag), func(t *testing.T) {
			killed := make(chan bool)
			requests := make(chan string, 100)
			o := startOrigin(t, func(c *peer) {
				requests <- c.request()
				c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nETag: %s\r\nContent-Length: %d\r\n\r\n%s",
					test.etag, len(body), body[:sent]))
				if len(requests) == 1 {
					<-killed
				}
				c.send(body[sent:])
			})
			request := fmt.Sprintf("GET /%d HTTP/1.1\r\nHost: a.example\r\n\r\n", n)
			worker, addr := startWorker(t, memory, o.addr)
			first := (&lab{t: t, addr: addr}).dial().send(request)
			first.head()
			var clients []*peer
			for range 3 {
				l := cached(t, labOptions{cache: memory}, []string{"cache"}, o.addr)
				for range 3 {
					c := l.dial().send(request)
					c.head()
					clients = append(clients, c)
				}
			}
			worker.Process.Kill()
			close(killed)
			for i, c := range clients {
				if got := c.body(len(body)); got != body {
					t.Errorf("client %d got %s", i, shorten(got))
				}
			}
			if n := len(requests); n != 2 {
				t.Errorf("the backend got %d requests, want 2", n)
			}
		})
	}
}

func TestACompressedCopyIsNotContinuedByComparison(t *testing.T) {
	t.Parallel()
	const head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 8\r\nContent-Encoding: gzip\r\nVary: Accept-Encoding\r\n"
	for _, tag := range []string{"", "ETag: \"1~gzip\"\r\n", "ETag: \"1-gzip\"\r\n"} {
		o := startStepped(t)
		c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial().send(asking[:len(asking)-2] + "Accept-Encoding: gzip\r\n\r\n")
		o.say <- head + tag + "\r\nabc"
		c.head()
		c.body(3)
		o.say <- ""
		c.wantClosed(t) // it would stay open while it waited for a second fetch
	}
}
