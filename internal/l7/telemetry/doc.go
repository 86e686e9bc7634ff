// Package telemetry shows operators what happened to requests, without slowing the requests down. An event loop must
// neither wait for a disk nor allocate for a log line, so each thread writes to its own memory, and other goroutines
// collect the data.
//
// The engine describes each finished request in one Record:
//
//	tally.Request(&record)                           // metrics; Samples adds up the threads
//	accessLog.Write(thread, &record)                 // drops lines if the output is too slow
//	b = AppendServerSpan(b, span, host, &record, e)  // if the request is traced
//
// A Recorder keeps the last requests in memory that survives a crash, and a Redactor masks the secrets in URLs.
package telemetry
