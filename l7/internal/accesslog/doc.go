// Package accesslog formats and writes the access log, and has the flight recorder. A new field goes into Record and
// appendLine in record.go; fillLogFields in engine/stats.go sets it.
package accesslog
