package upgrade

import "errors"

// Errors that callers branch on. The errors that wrap them name the image, the file or the number.
var (
	// ErrBusy says that another upgrade, rollback or reset is at work.
	ErrBusy = errors.New("another upgrade is at work")
	// ErrRefused is wrapped by everything that is refused by policy; most of it can be forced.
	ErrRefused = errors.New("refused")
	// ErrNoSpace says that a file system does not hold what is to be written; the text has the numbers.
	ErrNoSpace = errors.New("not enough space")
	// ErrContract says that the image lacks something of the image contract.
	ErrContract = errors.New("image cannot be booted")
	// ErrDamaged says that a slot does not hold what its hashes say.
	ErrDamaged = errors.New("slot is damaged")
	// ErrNoMounts says that this process may not use what slots are made with.
	ErrNoMounts = errors.New("this takes loop devices and mounts")
	// ErrNotBooted says that this machine was not started by Muster's boot loader.
	ErrNotBooted = errors.New("this machine does not run from a slot")
)

// contractError lists an image's violations of the image contract. It wraps ErrContract.
type contractError string

func (e contractError) Error() string { return ErrContract.Error() + ": " + string(e) }
func (e contractError) Unwrap() error { return ErrContract }
