package server

import (
	"maps"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/l7"
)

// alternatives tells the clients of HTTP/1 and HTTP/2 that a listener serves HTTP/3, by the field
// Alt-Svc (RFC 7838). It does so only while a UDP socket accepts connections: clients that try
// HTTP/3 without success lose time. The zero value is ready to use.
type alternatives struct {
	texts atomic.Pointer[map[string]string] // value of Alt-Svc by listener; nil if there is none

	mu      sync.Mutex // guards the fields below, and changes of texts
	sockets map[string]int
}

// advertiseTime is how long clients may remember that a listener serves HTTP/3.
const advertiseTime = time.Hour

// missing returns the value of Alt-Svc that a response of a listener lacks, or "". A response keeps
// its own value, because clients may reach the listener by another port.
func (a *alternatives) missing(listener string, h l7.Header) string {
	texts := a.texts.Load()
	if texts == nil || h.Has("alt-svc") {
		return ""
	}
	return (*texts)[listener]
}

// add counts a socket that accepts connections.
func (a *alternatives) add(listener string, port uint16) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.sockets == nil {
		a.sockets = map[string]int{}
	}
	a.sockets[listener]++
	a.set(listener, `h3=":`+strconv.Itoa(int(port))+`"; ma=`+strconv.Itoa(int(advertiseTime/time.Second)))
}

// remove counts the end of a socket. withdrawn: the configuration has no HTTP/3 any longer, so
// clients have to forget it.
func (a *alternatives) remove(listener string, withdrawn bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.sockets[listener]--; a.sockets[listener] > 0 {
		return
	}
	delete(a.sockets, listener)
	if !withdrawn {
		a.set(listener, "")
		return
	}
	a.set(listener, "clear")
	time.AfterFunc(advertiseTime, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.sockets[listener] == 0 {
			a.set(listener, "")
		}
	})
}

// set replaces the text of a listener. The caller holds mu.
func (a *alternatives) set(listener, text string) {
	texts := map[string]string{}
	if old := a.texts.Load(); old != nil {
		maps.Copy(texts, *old)
	}
	if texts[listener] = text; text == "" {
		delete(texts, listener)
	}
	if len(texts) == 0 {
		a.texts.Store(nil)
		return
	}
	a.texts.Store(&texts)
}
