package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"
)

// CorruptError describes a state file that exists but cannot be parsed. Packages founding and ledger return it. The
// file may hold a vote or promise that the node has made in a consensus protocol, so callers must not treat it as
// missing.
type CorruptError struct {
	File   string
	Reason string
}

func (e *CorruptError) Error() string { return fmt.Sprintf("%s is corrupt: %s", e.File, e.Reason) }

// machineErrors say nothing about a file's content. A repair would discard good data, and not remove their cause.
var machineErrors = []error{
	fs.ErrPermission, syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM,
}

// AsCorrupt returns a failure to load path as a [*CorruptError], unless the machine is at fault, as with a full disk.
// It returns nil for nil.
func AsCorrupt(path string, err error) error {
	matches := func(target error) bool { return errors.Is(err, target) }
	if err == nil || IsCorrupt(err) || slices.ContainsFunc(machineErrors, matches) {
		return err
	}
	return &CorruptError{File: path, Reason: err.Error()}
}

// IsCorrupt reports whether err wraps a [*CorruptError].
func IsCorrupt(err error) bool { return errors.As(err, new(*CorruptError)) }
