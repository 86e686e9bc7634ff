package l7

func init() { poisonRecycled = true }
