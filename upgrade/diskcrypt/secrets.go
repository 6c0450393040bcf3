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
	"slices"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
)

// Entries of COS_OEM beside what is encrypted.
const (
	// pendingSecretsDir becomes boot.SecretsDir when all is in it.
	pendingSecretsDir = boot.SecretsDir + ".new"
	// overwriteMarker is there until no byte of the secrets is left outside of their folder.
	overwriteMarker = "muster-overwriting"
	// recoveryConfigFile is the configuration of a recovery system that cannot open the secrets.
	recoveryConfigFile = "muster-recovery.yaml"
)

// plaintextEntries are the entries of COS_OEM that nobody encrypts. GRUB reads and writes its environment.
var plaintextEntries = []string{
	boot.EnvironmentFile, boot.UnlockDir, recoveryConfigFile, "lost+found", boot.SecretsDir, pendingSecretsDir, overwriteMarker,
}

// Secrets are all that is in /oem but what the boot loader needs, and what opens the disk: the cloud-config with the
// network token first of all. They lie in a folder that the kernel encrypts (fscrypt) with the key of the disk.
type Secrets struct{ Keys }

// NewSecrets returns those on COS_OEM, which is mounted at oem.
func NewSecrets(oem string) *Secrets { return &Secrets{newKeys(oem)} }

func (s *Secrets) dir() string { return filepath.Join(s.OEM, boot.SecretsDir) }

// HasSecrets tells whether a part of /oem is encrypted, be it open or not.
func HasSecrets(oem string) bool {
	for _, path := range []string{KeyPath(oem), filepath.Join(oem, boot.SecretsDir)} {
		if _, err := os.Stat(path); err == nil {
			return true
		}
	}
	return false
}

// IsLocked tells whether there are secrets that nobody has opened.
func (s *Secrets) IsLocked() bool {
	_, dirErr := os.Stat(s.dir())
	_, content := os.Stat(filepath.Join(s.dir(), "muster"))
	return dirErr == nil && content != nil
}

// Open makes the secrets readable, and waits until somebody or something opens them, or ctx ends.
func (s *Secrets) Open(ctx context.Context) error {
	// The power may have failed while this file filled COS_OEM, where there may be a new lock to write. Mostly there is none.
	_ = os.Truncate(filepath.Join(s.OEM, overwriteMarker), 0)
	s.loadModules(ctx)
	if err := s.unlock(ctx, "/oem", s.openWith); err != nil {
		return err
	}
	return s.overwrite()
}

// Recover has this machine open its secrets by itself again, for a person with the recovery key. With another key it
// changes nothing, and the error is ErrWrongKey.
func (s *Secrets) Recover(ctx context.Context, typed string) error {
	s.loadModules(ctx)
	key := parseRecoveryKey(typed)
	if err := s.openWith(ctx, key); err != nil {
		return err
	}
	return s.store(key, lockFile)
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

// addKey has the kernel know the key of the disk, in the size that all versions take for AES-256.
func (s *Secrets) addKey(key []byte) (keyIdentifier, error) {
	long, err := hkdf.Key(sha256.New, key, nil, "muster oem v1", unix.FSCRYPT_MAX_KEY_SIZE)
	if err != nil {
		return keyIdentifier{}, err
	}
	return addKey(s.OEM, long)
}

// Encrypt moves all that is secret into an encrypted folder. recoveryConfig is the configuration of a recovery system that
// cannot open it. The power may fail at any time: either the plain files count or the encrypted ones, and the next
// start does what is left to do.
func (s *Secrets) Encrypt(ctx context.Context, recoveryConfig []byte) error {
	s.loadModules(ctx)
	if err := s.enableFscrypt(ctx); err != nil {
		return err
	}
	s.step("allow")
	key, err := s.key(ctx, ctx)
	if err != nil {
		return err
	}
	name, err := s.addKey(key)
	if err != nil {
		return err
	}
	pending := filepath.Join(s.OEM, pendingSecretsDir)
	if err := s.copyInto(pending, name, key); err != nil {
		return errors.Join(err, os.RemoveAll(pending)) // half a copy would fill COS_OEM
	}
	if err := durable.WriteFile(filepath.Join(s.OEM, recoveryConfigFile), recoveryConfig, 0o600); err != nil {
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

// enableFscrypt sets the feature of the file system. COS_OEM cannot be mounted meanwhile, and nothing else runs yet
// that needs it.
func (s *Secrets) enableFscrypt(ctx context.Context) error {
	if _, err := os.Stat("/sys/fs/ext4/features/encryption"); err != nil {
		return fmt.Errorf("the kernel of this image cannot encrypt folders: %w", err)
	}
	var at unix.Statfs_t
	if err := unix.Statfs(s.OEM, &at); err != nil {
		return err
	}
	if at.Flags&unix.ST_RDONLY != 0 {
		return errors.New("COS_OEM is damaged, and can only be read")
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

// backingDevice returns the device of the file system that a folder is on.
func backingDevice(dir string) (string, error) {
	var at unix.Stat_t
	if err := unix.Stat(dir, &at); err != nil {
		return "", err
	}
	real, err := filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(at.Dev), unix.Minor(at.Dev)))
	return "/dev/" + filepath.Base(real), err
}

// copyInto makes an encrypted folder, with all that will be in /oem.
func (s *Secrets) copyInto(pending string, name keyIdentifier, key []byte) error {
	if err := os.RemoveAll(pending); err != nil { // the power may have failed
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
		os.Mkdir(filepath.Join(pending, boot.UnlockDir), 0o755), // muster-init mounts over this one and the next
		os.WriteFile(filepath.Join(pending, boot.EnvironmentFile), nil, 0o644),
		os.MkdirAll(filepath.Join(pending, "muster"), 0o700),
	)
	if err == nil {
		err = os.WriteFile(filepath.Join(pending, "muster", filepath.Base(s.cachedKeyPath())), key, 0o600)
	}
	return errors.Join(err, boot.SyncFS(pending))
}

// overwrite removes the plain files whose encrypted copies count, and then overwrites all free blocks: they may also
// have what was in files that somebody replaced or removed before.
func (s *Secrets) overwrite() error {
	path := filepath.Join(s.OEM, overwriteMarker)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	entries, err := os.ReadDir(s.OEM)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !slices.Contains(plaintextEntries, e.Name()) {
			if err := os.RemoveAll(filepath.Join(s.OEM, e.Name())); err != nil {
				return err
			}
		}
	}
	if err := boot.SyncFS(s.OEM); err != nil { // only then the blocks are free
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

// zeroFreeSpace writes zeros into files without names until the file system is full, to the last block.
func (s *Secrets) zeroFreeSpace() (err error) {
	device, err := backingDevice(s.OEM)
	if err != nil {
		return err
	}
	// The kernel keeps two of a hundred blocks for itself, for files whose place it chooses later. Here each piece has its
	// place before the next one comes.
	reservedPath := filepath.Join("/sys/fs/ext4", filepath.Base(device), "reserved_clusters")
	was, err := os.ReadFile(reservedPath)
	if err != nil {
		return err
	}
	if err := os.WriteFile(reservedPath, []byte("0"), 0); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.WriteFile(reservedPath, was, 0)) }()
	// One file may leave a block free: for one more piece it would need a second block, to list its pieces in.
	for {
		f, err := os.OpenFile(s.OEM, os.O_WRONLY|unix.O_TMPFILE, 0o600)
		if err != nil {
			return err
		}
		defer f.Close() // synced; its blocks are free again then
		written, err := fillWithZeros(f)
		if err != nil {
			return err
		}
		if written == 0 {
			// fsync writes such a list to the journal alone. If its file went now, the block would keep what it had.
			return boot.SyncFS(s.OEM)
		}
	}
}

// fillWithZeros returns how many bytes a file has taken.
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
