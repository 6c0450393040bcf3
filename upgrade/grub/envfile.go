package grub

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"github.com/muster-edge/muster/internal/durable"
)

// ReadEnv reads the environment from a file. ErrEnvUnreadable says that it is missing, or not one that can
// be written in place.
func ReadEnv(path string) (Env, error) {
	f, err := os.Open(path)
	if err != nil {
		if errors.Is(err, os.ErrNotExist) {
			err = fmt.Errorf("%w: %w", ErrEnvUnreadable, err)
		}
		return Env{}, fmt.Errorf("read boot environment: %w", err)
	}
	defer f.Close() // only read
	block, err := io.ReadAll(io.LimitReader(f, EnvSize+1))
	if err == nil && len(block) != EnvSize {
		err = fmt.Errorf("%w: not %d bytes", ErrEnvUnreadable, EnvSize)
	}
	var env Env
	if err == nil {
		env, err = DecodeEnv(block)
	}
	if err != nil {
		return Env{}, fmt.Errorf("read boot environment %s: %w", path, err)
	}
	return env, nil
}

// Write overwrites the environment in place. The file keeps its blocks: GRUB finds them by what the disk says, not the
// journal, so a file that is truncated or replaced would show GRUB the old values, or GRUB would write into freed
// blocks. A file that is not EnvSize bytes is refused with ErrEnvUnreadable; CreateEnv makes a new one.
func (e Env) Write(path string) error {
	block, err := e.Encode()
	if err != nil {
		return fmt.Errorf("write boot environment %s: %w", path, err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		if errors.Is(err, os.ErrNotExist) {
			err = fmt.Errorf("%w: %w", ErrEnvUnreadable, err)
		}
		return fmt.Errorf("write boot environment: %w", err)
	}
	info, err := f.Stat()
	if err == nil && (!info.Mode().IsRegular() || info.Size() != EnvSize) {
		err = fmt.Errorf("%w: %d bytes, want %d", ErrEnvUnreadable, info.Size(), EnvSize)
	}
	if err == nil {
		_, err = f.WriteAt(block, 0)
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write boot environment %s: %w", path, err)
	}
	return nil
}

// CreateEnv makes the file, or replaces one that is no environment. Its bytes are on the disk, in blocks of their own,
// when it returns. GRUB does not replay the journal: whoever replaces the file on a mounted file system must also have
// the journal written back (syncfs) before the machine starts again.
func CreateEnv(path string, e Env) error {
	block, err := e.Encode()
	if err != nil {
		return fmt.Errorf("create boot environment %s: %w", path, err)
	}
	// Written bytes, not a hole: GRUB can only write to blocks that exist, and the fsync allocates them.
	err = durable.WriteFile(path, block, 0o644)
	if errors.Is(err, syscall.EBUSY) { // the file is a mount of its own, where /oem is encrypted
		err = overwriteInPlace(path, block)
	}
	if err != nil {
		return fmt.Errorf("create boot environment: %w", err)
	}
	return nil
}

func overwriteInPlace(path string, block []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_TRUNC, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(block)
	return errors.Join(err, f.Sync(), f.Close())
}
