// Package peers lets a request query another node, for a cached response or for the count of a limit. A request
// cannot wait for gossip or the supervisor, so the workers connect to each other directly, with mutual TLS. Each key
// has one owner, which all nodes compute in the same way.
//
//	channel.Handle(method, handler)       // on each node; the handler calls Answer
//	owner := channel.Nodes().OwnerOf(key)
//	owner.Call(thread, method, text, done)
package peers
