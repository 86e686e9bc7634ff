package discover

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

func TestASourceWithOnlyUnusableEntriesKeepsItsBackends(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		s := r.sources["a"]
		s.say(nil, time.Second, "10.0.0.1:80")
		r.Follow([]config.Discovery{named("a")})
		r.hasChanged()
		s.mu.Lock()
		s.answer = Answer{Good: time.Second, Skipped: []error{errors.New("instance a\x1b\nb: no port")}}
		s.mu.Unlock()
		time.Sleep(time.Hour)
		r.wants("a", "10.0.0.1:80")
		if got := fmt.Sprint(r.Sources()[0].Err); got != "no entry is usable: instance a  b: no port" {
			t.Errorf("the error is %q", got)
		}
		s.say(nil, time.Second)
		time.Sleep(2 * time.Second)
		r.wants("a", "")
		if err := r.Sources()[0].Err; err != nil {
			t.Errorf("an empty source has the error %v", err)
		}
	})
}

func TestAnAddressWithControlCharactersIsSkipped(t *testing.T) {
	for address, want := range map[string]bool{
		"[fe80::1%eth0.7]:80": true, "unix:/run/my app.sock": true, "unix:/run/é.sock": true,
		"[fe80::1%a\x1b[31m]:80": false, "[fe80::1%a\nb]:80": false, "[fe80::1%a b/c]:80": false, "[fe80::1%a\u2028]:80": false,
		"[fe80::1%" + strings.Repeat("a", 16) + "]:80": false, "unix:/run/a\nb": false, "unix:/run/a\x9b": false,
	} {
		if _, err := (Answer{Backends: []config.Backend{{Address: address}}}).usable(false); (err == nil) != want {
			t.Errorf("%q: the error is %v", address, err)
		}
	}
}
