package worker

var permittedArchCalls []uint32
