package upgrade

import "errors"

// Errors that callers branch on. The errors that wrap them name the image, the file or the number.
var (
	// ErrBusy means that another upgrade, rollback or reset is in progress.
	ErrBusy = errors.New("another upgrade, rollback or reset is in progress")
	// ErrRefused means that policy forbids the operation. Options.Force overrides most refusals.
	ErrRefused = errors.New("refused")
	// ErrRenumbered means that the image changes the number of a user or group that owns persistent files. It comes with
	// ErrRefused.
	ErrRenumbered = errors.New("the image renumbers the owner of persistent files")
	// ErrNoSpace means that a file system is too small for the image. The wrapping error gives the sizes.
	ErrNoSpace = errors.New("not enough space")
	// ErrContract means that the image violates the image contract.
	ErrContract = errors.New("image is not bootable")
	// ErrDamaged means that a slot's contents do not match its hashes.
	ErrDamaged = errors.New("slot is damaged")
	// ErrNoMounts means that this process may not use loop devices or mounts.
	ErrNoMounts = errors.New("loop devices and mounts are unavailable")
	// ErrNotBooted means that this machine was not booted by Muster's boot loader.
	ErrNotBooted = errors.New("this machine was not booted from a Muster A/B slot")
)

// contractError lists an image's violations of the image contract. It wraps ErrContract.
type contractError string

func (e contractError) Error() string { return ErrContract.Error() + ": " + string(e) }
func (e contractError) Unwrap() error { return ErrContract }
