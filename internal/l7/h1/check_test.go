package h1

import (
	"errors"
	"testing"
)

func TestChecksMatchTheParser(t *testing.T) {
	for _, x := range []struct {
		method, target string
		want           error
	}{
		{"GET", "/", nil},
		{"GET", "/a%2F?q=%zz&x=[1|2]", nil},
		{"OPTIONS", "*", nil},
		{"GET", "*", errTarget},
		{"GET", "", errTarget},
		{"GET", "http://a/", errTarget},
		{"GET", "/x HTTP/1.1", errTargetByte},
		{"GET", "/#f", errTargetByte},
		{"GET", "/\xc3\xa4", errTargetByte},
		{"GET", "/%zz", errEscape},
		{"TRACE", "/", errMethodNotServed},
		{"CONNECT", "a:1", errMethodNotServed},
	} {
		if err := CheckTarget(x.method, x.target, &Limits{}); !errors.Is(err, x.want) {
			t.Errorf("%s %s: got %v, want %v", x.method, x.target, err, x.want)
		}
	}
	accepted := func(host string) bool { _, err := CheckHost(host); return err == nil }
	if !accepted("a:80") || accepted("") || accepted("a@b") || accepted("a/b") {
		t.Error("hosts")
	}
	keeping := &Limits{Keep: func(name string) bool { return name == "kept_one" }}
	for name, want := range map[string]bool{"x-a": true, "x_a": false, "kept_one": true, "proxy-authorization": false} {
		if CheckTrailer(name, keeping) != want {
			t.Errorf("%s as a trailer: want %v", name, want)
		}
		if keep, err := CheckField(name, "1", keeping); keep != want || err != nil {
			t.Errorf("%s: %v, %v", name, keep, err)
		}
	}
	if _, err := CheckField("expect", "more", keeping); err == nil {
		t.Error("an unknown expectation")
	}
}
