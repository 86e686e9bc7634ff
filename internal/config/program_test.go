package config

// The tests parse as stock lbd does, which has no functions of its own.
func init() { SetProgram(Program{Processes: 2}) }
