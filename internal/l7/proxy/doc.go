// Package proxy accepts HTTP and TCP clients and passes their traffic to backends. A worker has to reload, drain and
// upgrade that proxy without depending on its parts, so this package assembles the engine, the server, the cache and
// the limits behind one type:
//
//	p, err := proxy.New(proxy.Options{Threads: 4, Filters: filter.All})
//	s, err := p.Prepare(1, cfg, files) // may fail, and changes nothing
//	p.Commit(s)                        // cannot fail
//	go p.Run(ctx)
//	err = p.Accept(0, "web", fd)       // a listening socket for thread 0
//
// A reload repeats Prepare and Commit. Filters do not need this package: see package l7.
//
// The tests here span the packages below internal/l7. The first word of a test file is its subject, such as cache, h2 or
// upstream, and the harness files have what they share.
package proxy
