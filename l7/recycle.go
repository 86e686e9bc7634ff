package l7

// poisonRecycled makes the threads overwrite each object that returns to a free list, so that a
// holder of a stale pointer fails at once. The tests of this package set it.
var poisonRecycled bool
