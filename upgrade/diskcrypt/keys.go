package diskcrypt

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/unlock"
)

const (
	// reminderInterval is how often the console says again what the disk waits for: somebody may have come since.
	reminderInterval = time.Minute
	// retryInterval is how often the machine tries again to open the disk by itself.
	retryInterval = 10 * time.Second
	// peerTimeout is how long neighbours are asked until the console may say that none answers. Then they are asked again.
	peerTimeout = 20 * time.Second
	// tpmTimeout is how long a TPM may take to appear that the firmware has told of.
	tpmTimeout = 30 * time.Second
)

// Files in boot.UnlockDir of /oem, which stays readable when the secrets of /oem are encrypted.
const (
	// lockFile keeps the key of the disk (package unlock).
	lockFile = "unlock.json"
	// resetLockFile is another one with the same key, which needs no neighbours. Those of a site that the machine has left
	// do not help it.
	resetLockFile = "reset.json"
	// recoveryFile has the same key, encrypted with age for the owner's SSH keys: it is the recovery key.
	recoveryFile = "recovery.age"
	// inProgressFile is there while the partition is being encrypted. Nothing is on it then that could be lost, so a machine
	// that finds the file begins anew.
	inProgressFile = "encrypting"
)

// Keys opens what is encrypted on a machine's disk: with the machine's own key, or with the one that its owner types.
type Keys struct {
	OEM string // where COS_OEM is mounted
	// Notify is for a person at the machine.
	Notify func(text string)

	consoles    []string                                 // where somebody may type the recovery key
	openSealer  func() (unlock.Sealer, error)            // the machine's TPM
	run         func(context.Context, toolCommand) error // starts a program
	step        func(name string)                        // is told each step that is on the disk
	promptDelay time.Duration                            // until somebody is told what the disk waits for

	serveOnce  sync.Once
	background sync.WaitGroup // what answers neighbours
}

func newKeys(oem string) Keys {
	return Keys{
		OEM: oem, Notify: func(string) {}, consoles: []string{"/dev/console", "/dev/tty1"},
		openSealer: waitForSealer, run: runTool, step: func(string) {}, promptDelay: 10 * time.Second,
	}
}

// LockPath is where the lock of a machine's disk lies (package unlock), if the disk is encrypted.
func LockPath(oem string) string { return filepath.Join(oem, boot.UnlockDir, lockFile) }

// RecoveryPath is where the recovery key of a machine's disk lies, encrypted for its owners.
func RecoveryPath(oem string) string { return filepath.Join(oem, boot.UnlockDir, recoveryFile) }

func (k *Keys) path(name string) string { return filepath.Join(k.OEM, boot.UnlockDir, name) }

// KeyPath is where a running machine has a copy of the disk key, among the encrypted secrets of /oem: where those are
// open, nobody has to be asked again.
func KeyPath(oem string) string { return filepath.Join(oem, "muster", "disk.key") }

func (k *Keys) cachedKeyPath() string { return KeyPath(k.OEM) }

// openFunc opens something with a key. The error is ErrWrongKey when that is the key of another disk.
type openFunc func(ctx context.Context, key []byte) error

// unlock opens what, with the machine's own key, or with the recovery key that somebody types. It waits for either: a
// restart would change nothing. Neighbours are answered until serveCtx ends.
func (k *Keys) unlock(serveCtx context.Context, what string, open openFunc) error {
	ctx, cancel := context.WithCancel(serveCtx)
	var work sync.WaitGroup
	defer work.Wait()
	defer cancel()
	keys, reasons, typed := make(chan []byte), make(chan string), make(chan string)
	work.Go(func() { k.findKey(ctx, serveCtx, keys, reasons) })

	status, listening := "what opens it has not answered yet", false
	remind := time.NewTimer(k.promptDelay)
	defer remind.Stop()
	for {
		select {
		case key := <-keys:
			err := open(ctx, key)
			if !errors.Is(err, ErrWrongKey) {
				return err // nil, or what no key can mend
			}
			status = "the key that this machine keeps is that of another disk"
			remind.Reset(0)
		case reason := <-reasons:
			if reason != status {
				status = reason
				remind.Reset(0)
			}
		case <-remind.C:
			if !listening {
				listening = true
				for _, console := range k.consoles {
					work.Go(func() { readConsole(ctx, console, typed) })
				}
			}
			k.Notify(what + " is LOCKED: " + status + ".")
			k.Notify("It opens when that changes, or when you type the recovery key here, and Enter. " +
				"Any other machine of the site has that: muster node recovery-key NAME (docs/encryption.md).")
			remind.Reset(reminderInterval)
		case word := <-typed:
			key := parseRecoveryKey(word)
			if err := open(ctx, key); err != nil {
				k.Notify(err.Error())
				continue
			}
			if err := k.storeWithTPM(key, lockFile); err != nil {
				k.Notify("The key is right, and this machine asks for it again with its next start: " + err.Error())
				return nil
			}
			k.Notify("The key is right. This machine opens the disk by itself from now on.")
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// findKey sends the key of the disk once this machine has it, and until then why it has not.
func (k *Keys) findKey(ctx, serveCtx context.Context, keys chan<- []byte, reasons chan<- string) {
	retry := time.NewTicker(retryInterval)
	defer retry.Stop()
	for {
		key, err := k.key(ctx, serveCtx)
		if err == nil {
			select {
			case keys <- key:
			case <-ctx.Done():
			}
			return
		}
		select {
		case reasons <- describeUnlockError(err):
		case <-ctx.Done():
			return
		}
		select {
		case <-retry.C:
		case <-ctx.Done():
			return
		}
	}
}

func (k *Keys) key(ctx, serveCtx context.Context) ([]byte, error) {
	if key, err := os.ReadFile(k.cachedKeyPath()); err == nil {
		return key, nil
	}
	sealer, err := k.openSealer()
	if err != nil {
		return nil, err
	}
	defer sealer.Close() // nothing was written to it
	lock, err := unlock.Open(k.path(resetLockFile), sealer)
	if err != nil {
		lock, err = unlock.Open(k.path(lockFile), sealer)
	}
	if err != nil {
		return nil, err
	}
	if len(lock.Peers()) > 0 {
		k.servePeers(serveCtx, lock)
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	return lock.Key(ctx)
}

func describeUnlockError(err error) string {
	var noResponse *unlock.NoResponseError
	switch {
	case errors.Is(err, unlock.ErrOtherMachine):
		return "this machine's TPM does not know the disk. The disk is of another machine, or the mainboard was changed, " +
			"or the TPM was cleared"
	case errors.Is(err, unlock.ErrTPMMissing):
		return unlock.ErrTPMMissing.Error()
	case errors.As(err, &noResponse):
		return noResponse.Error() + ". Switch on another machine of its site, and look at the cable. " +
			"Nobody helps a machine that was moved to another site, removed or revoked"
	case errors.Is(err, fs.ErrNotExist):
		return "what opens it is gone from COS_OEM"
	}
	return err.Error()
}

// newKey returns the key for a disk that nothing is on yet. Where the secrets of /oem have one, the disk gets the same.
func (k *Keys) newKey() ([]byte, error) {
	if key, err := os.ReadFile(k.cachedKeyPath()); err == nil {
		return key, nil
	}
	var at unix.Statfs_t
	if err := unix.Statfs(k.OEM, &at); err != nil {
		return nil, err
	}
	if at.Type == unix.TMPFS_MAGIC {
		return nil, errors.New("there is no COS_OEM, which would keep the key")
	}
	key := []byte((rand.Text() + rand.Text())[:32]) // 160 bits, in letters and digits that its owner can type
	return key, k.store(key, lockFile)
}

// storeWithTPM is store, but changes nothing while the machine's TPM is switched off: the new lock would have the key in
// the clear, for good. The error is unlock.ErrTPMMissing then.
func (k *Keys) storeWithTPM(key []byte, file string) error {
	sealer, err := k.openSealer()
	if err != nil {
		return err
	}
	defer sealer.Close() // nothing was written to it
	if _, err := unlock.Open(k.path(lockFile), sealer); errors.Is(err, unlock.ErrTPMMissing) {
		return unlock.ErrTPMMissing
	}
	return createLock(k.path(file), sealer, key)
}

// store has this machine open the disk by itself, with a key that was tried or is new.
func (k *Keys) store(key []byte, file string) error {
	sealer, err := k.openSealer()
	if err != nil {
		return err
	}
	defer sealer.Close() // nothing was written to it
	return createLock(k.path(file), sealer, key)
}

// createLock makes the lock at path keep key.
func createLock(path string, sealer unlock.Sealer, key []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	_, err := unlock.Create(path, sealer, key)
	if !errors.Is(err, unlock.ErrKeyMismatch) && !errors.As(err, new(*durable.CorruptError)) {
		return err
	}
	// It keeps the key of a disk before, which is of no use any more, or is damaged.
	if err := unlock.Remove(path); err != nil {
		return err
	}
	_, err = unlock.Create(path, sealer, key)
	return err
}

// parseRecoveryKey takes a recovery key as people type it.
func parseRecoveryKey(line string) []byte {
	words := strings.FieldsFunc(line, func(c rune) bool { return c <= ' ' || c == '-' })
	return []byte(strings.ToUpper(strings.Join(words, "")))
}

// removeDurably removes a file that may be there.
func removeDurably(path string) error {
	err := os.Remove(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, durable.Sync(filepath.Dir(path)))
}

// waitForSealer waits for a TPM that the firmware has told of: its driver may come after the disk's.
func waitForSealer() (unlock.Sealer, error) {
	if _, err := os.Stat("/sys/firmware/acpi/tables/TPM2"); err == nil {
		tick := time.NewTicker(50 * time.Millisecond)
		defer tick.Stop()
		for end := time.Now().Add(tpmTimeout); time.Now().Before(end); <-tick.C {
			if _, err := os.Stat(unlock.TPMDevice); err == nil {
				break
			}
		}
	}
	return unlock.OpenSealer(unlock.TPMDevice)
}
