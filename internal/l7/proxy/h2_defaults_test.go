package proxy

import (
	"testing"

	"golang.org/x/net/http2"
)

// The SETTINGS for HTTP/2 clients have these limits.
func TestH2Defaults(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	r := startLab(t, labOptions{}, pool(o.addr)).raw()
	for {
		f, err := r.fr.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		s, ok := f.(*http2.SettingsFrame)
		if !ok || s.IsAck() {
			continue
		}
		for id, want := range map[http2.SettingID]uint32{http2.SettingMaxConcurrentStreams: 250, http2.SettingMaxHeaderListSize: 64 << 10} {
			if got, there := s.Value(id); !there || got != want {
				t.Errorf("%v: %d, want %d", id, got, want)
			}
		}
		return
	}
}
