// Package connpool manages the capacity of a backend. A new connection is expensive, and a server can handle only so
// many. So the threads of a worker reuse connections, stay below a limit together, and let further requests wait.
//
// The engine uses the three parts in this order:
//
//	IdleStack.Take, Steal    reuse an idle connection of this thread, or of another   idle.go
//	Permits.Reserve, Done    else open one, if the limit of the node allows it        permits.go
//	Queue.Add                else wait                                                queue.go
//
// After the response, IdleStack.Push keeps the connection and Queue.Wake continues a waiter. The package opens no
// socket itself.
//
// A pool without a configured limit has a Limit, which finds one while the backends are overloaded.
package connpool
