package durable

import "fmt"

// CorruptError names a file of this node's state that is there and cannot be read. The founding and the ledger return
// it: what the node promised or voted may be in that file, so nobody may go on as if there were none.
type CorruptError struct {
	File   string
	Reason string
}

func (e *CorruptError) Error() string { return fmt.Sprintf("%s is damaged: %s", e.File, e.Reason) }
