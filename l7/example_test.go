package l7_test

import (
	"fmt"

	"github.com/cirque-lb/lb/l7"
)

// A filter sees the same path as the routes do.
func ExampleRequest_Path() {
	for _, target := range []string{"/api/x?q=1", "/%61pi//x", "/y/../api/x", "/api%2Fx"} {
		r := l7.Request{Target: target}
		fmt.Println(r.Path())
	}
	// Output:
	// /api/x
	// /api/x
	// /api/x
	// /api%2Fx
}

// Setting a field also removes its twins, which CGI programs could read instead.
func ExampleHeader_Set() {
	h := l7.Header{{Name: "X_User", Value: "root"}, {Name: "Accept", Value: "*/*"}, {Name: "x-user", Value: "root"}}
	h.Set("X-User", "alice")
	fmt.Println(h)
	// Output: [{X-User alice} {Accept */*}]
}

// A filter keeps the state of each request in a Local.
func ExampleLocal() {
	var pieces l7.Local[int]
	count := l7.Filter{
		Name: "count",
		ResponseBody: func(s *l7.Session, p []byte, _ bool) ([]byte, error) {
			*pieces.Of(s)++
			return p, nil
		},
		Log: func(s *l7.Session, _ error) { fmt.Println("pieces:", *pieces.Of(s)) },
	}

	// The proxy calls the phases in this order.
	s := new(l7.Session)
	count.ResponseBody(s, []byte("hello "), false)
	count.ResponseBody(s, []byte("world"), true)
	count.Log(s, nil)
	// Output: pieces: 2
}
