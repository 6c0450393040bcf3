package diskcrypt

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
)

// Entries of COS_OEM outside the encrypted directory.
const (
	// pendingSecretsDir is renamed to boot.SecretsDir when the copy is complete.
	pendingSecretsDir = boot.SecretsDir + ".new"
	// overwriteMarker exists until all plaintext copies of the secrets have been overwritten.
	overwriteMarker = "muster-overwriting"
)

// plaintextEntries are the entries of COS_OEM that remain unencrypted. GRUB must read and write its environment.
var plaintextEntries = []string{
	boot.EnvironmentFile, boot.UnlockDir, boot.RecoveryConfigFile, "lost+found", boot.SecretsDir, pendingSecretsDir,
	overwriteMarker,
}

// Secrets is the encrypted part of /oem: everything except the files needed to boot and to unlock the disk. Above all,
// it holds the cloud-config with the network token. It is an fscrypt directory whose key is derived from the disk key.
type Secrets struct{ Keys }

// NewSecrets returns the Secrets of COS_OEM, which is mounted at oem.
func NewSecrets(oem string) *Secrets { return &Secrets{newKeys(oem)} }

func (s *Secrets) dir() string { return filepath.Join(s.OEM, boot.SecretsDir) }

// HasSecrets reports whether a part of /oem is encrypted, locked or not.
func HasSecrets(oem string) bool {
	for _, path := range []string{KeyPath(oem), filepath.Join(oem, boot.SecretsDir)} {
		if _, err := os.Stat(path); err == nil {
			return true
		}
	}
	return false
}

// IsLocked reports whether the secrets exist and are locked.
func (s *Secrets) IsLocked() bool {
	_, dirErr := os.Stat(s.dir())
	_, content := os.Stat(filepath.Join(s.dir(), "muster"))
	return dirErr == nil && content != nil
}

// Open unlocks the secrets. It blocks until a key is available or ctx is done.
func (s *Secrets) Open(ctx context.Context) error {
	// After a power failure the overwrite marker may fill COS_OEM, leaving no space for a new lock, so truncate it. The
	// error is ignored because the file usually does not exist.
	_ = os.Truncate(filepath.Join(s.OEM, overwriteMarker), 0)
	s.loadModules(ctx)
	if err := s.unlock(ctx, "/oem", s.openWith); err != nil {
		return err
	}
	return s.overwrite()
}

// Recover restores automatic unlocking of the secrets, given the recovery key. For any other key it returns ErrWrongKey
// and changes nothing.
func (s *Secrets) Recover(ctx context.Context, typed string) error {
	s.loadModules(ctx)
	key := parseRecoveryKey(typed)
	if err := s.openWith(ctx, key); err != nil {
		return err
	}
	return s.store(key)
}

func (s *Secrets) openWith(_ context.Context, key []byte) error {
	name, err := s.addKey(key)
	if err != nil {
		return err
	}
	wanted, err := policyKeyID(s.dir())
	if err == nil && name != wanted {
		err = ErrWrongKey
	}
	return err
}

// addKey passes the disk key to the kernel, expanded to the size that all kernel versions accept for AES-256.
func (s *Secrets) addKey(key []byte) (keyIdentifier, error) {
	long, err := hkdf.Key(sha256.New, key, nil, "muster oem v1", unix.FSCRYPT_MAX_KEY_SIZE)
	if err != nil {
		return keyIdentifier{}, err
	}
	return addKey(s.OEM, long)
}

// Encrypt moves the secrets into an encrypted directory. recoveryConfig is the configuration for a recovery system that
// cannot unlock it. After a power failure, either the plain or the encrypted files are in effect, and the next boot
// completes the work.
func (s *Secrets) Encrypt(ctx context.Context, recoveryConfig []byte) error {
	s.loadModules(ctx)
	if err := s.enableFscrypt(ctx); err != nil {
		return err
	}
	s.step("allow")
	key, err := s.key()
	if err != nil {
		return err
	}
	name, err := s.addKey(key)
	if err != nil {
		return err
	}
	pending := filepath.Join(s.OEM, pendingSecretsDir)
	if err := s.copyInto(pending, name, key); err != nil {
		return errors.Join(err, os.RemoveAll(pending)) // a partial copy would fill COS_OEM
	}
	if err := durable.WriteFile(filepath.Join(s.OEM, boot.RecoveryConfigFile), recoveryConfig, 0o600); err != nil {
		return err
	}
	if err := durable.WriteFile(filepath.Join(s.OEM, overwriteMarker), nil, 0o600); err != nil {
		return err
	}
	s.step("copy")
	if err := durable.Rename(pending, s.dir()); err != nil {
		return err
	}
	s.step("count")
	return s.overwrite()
}

// enableFscrypt enables the file system's encrypt feature. That requires unmounting COS_OEM, which nothing else uses
// this early.
func (s *Secrets) enableFscrypt(ctx context.Context) error {
	if _, err := os.Stat("/sys/fs/ext4/features/encryption"); err != nil {
		return fmt.Errorf("this image's kernel does not support directory encryption (fscrypt): %w", err)
	}
	var at unix.Statfs_t
	if err := unix.Statfs(s.OEM, &at); err != nil {
		return err
	}
	if at.Flags&unix.ST_RDONLY != 0 {
		return errors.New("COS_OEM is damaged and mounted read-only")
	}
	device, err := backingDevice(s.OEM)
	if err != nil || boot.SupportsFscrypt(device) {
		return err
	}
	if err := unix.Unmount(s.OEM, 0); err != nil {
		return fmt.Errorf("unmount COS_OEM: %w", err)
	}
	err = s.run(ctx, toolCommand{name: "tune2fs", args: []string{"-O", "encrypt", device}})
	if err == nil {
		err = durable.Sync(device)
	}
	return errors.Join(err, unix.Mount(device, s.OEM, "ext4", unix.MS_NOATIME, "errors=remount-ro"))
}

// backingDevice returns the device of the file system that contains dir.
func backingDevice(dir string) (string, error) {
	var at unix.Stat_t
	if err := unix.Stat(dir, &at); err != nil {
		return "", err
	}
	real, err := filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(at.Dev), unix.Minor(at.Dev)))
	return "/dev/" + filepath.Base(real), err
}

// copyInto creates an encrypted directory with the future contents of /oem.
func (s *Secrets) copyInto(pending string, name keyIdentifier, key []byte) error {
	if err := os.RemoveAll(pending); err != nil { // left by a power failure
		return err
	}
	if err := os.Mkdir(pending, 0o755); err != nil {
		return err
	}
	if err := setEncryptionPolicy(pending, name); err != nil {
		return err
	}
	if err := boot.CopyAll(s.OEM, pending, plaintextEntries...); err != nil {
		return err
	}
	err := errors.Join(
		os.Mkdir(filepath.Join(pending, boot.UnlockDir), 0o755), // this and the next are mount points for muster-init
		os.WriteFile(filepath.Join(pending, boot.EnvironmentFile), nil, 0o644),
		os.MkdirAll(filepath.Join(pending, "muster"), 0o700),
	)
	if err == nil {
		err = os.WriteFile(filepath.Join(pending, "muster", filepath.Base(s.cachedKeyPath())), key, 0o600)
	}
	return errors.Join(err, boot.SyncFS(pending))
}

// overwrite removes the plaintext originals and then zeroes all free blocks, which may also hold the contents of files
// that were replaced or removed earlier.
func (s *Secrets) overwrite() error {
	path := filepath.Join(s.OEM, overwriteMarker)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := removeAllExcept(s.OEM, plaintextEntries...); err != nil {
		return err
	}
	if err := boot.SyncFS(s.OEM); err != nil { // the sync frees the blocks
		return err
	}
	s.step("remove")
	if err := s.zeroFreeSpace(); err != nil {
		return fmt.Errorf("overwrite the free blocks of COS_OEM: %w", err)
	}
	s.step("overwrite")
	if err := removeDurably(path); err != nil {
		return err
	}
	s.step("end")
	return nil
}

// zeroFreeSpace fills every free block of the file system with zeros, using unnamed files.
func (s *Secrets) zeroFreeSpace() (err error) {
	device, err := backingDevice(s.OEM)
	if err != nil {
		return err
	}
	// The kernel reserves 2% of the blocks for delayed allocation. Release them; every write below is synced before the
	// next.
	reservedPath := filepath.Join("/sys/fs/ext4", filepath.Base(device), "reserved_clusters")
	was, err := os.ReadFile(reservedPath)
	if err != nil {
		return err
	}
	if err := os.WriteFile(reservedPath, []byte("0"), 0); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.WriteFile(reservedPath, was, 0)) }()
	// Use several files. One file may be unable to take the last free block, if its next extent would also need an
	// extent tree block.
	for {
		f, err := os.OpenFile(s.OEM, os.O_WRONLY|unix.O_TMPFILE, 0o600)
		if err != nil {
			return err
		}
		defer f.Close() // already synced; closing frees its blocks
		written, err := fillWithZeros(f)
		if err != nil {
			return err
		}
		if written == 0 {
			// fsync writes extent tree blocks only to the journal. If the file were closed now, those blocks would keep
			// their old contents.
			return boot.SyncFS(s.OEM)
		}
	}
}

// fillWithZeros writes zeros to f until the file system is full, and returns the number of bytes written.
func fillWithZeros(f *os.File) (written int64, err error) {
	for size := 4 << 20; size > 0; {
		n, err := f.Write(make([]byte, size))
		if written += int64(n); errors.Is(err, unix.ENOSPC) {
			size /= 2
		} else if err != nil {
			return written, err
		}
		if err := f.Sync(); err != nil {
			return written, err
		}
	}
	return written, nil
}
