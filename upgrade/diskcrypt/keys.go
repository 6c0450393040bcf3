package diskcrypt

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/unlock"
)

const (
	// reminderInterval is how often the console prompt is repeated, for a user who arrives later.
	reminderInterval = time.Minute
	// retryInterval is the interval between automatic unlock attempts.
	retryInterval = 10 * time.Second
	// tpmTimeout is how long to wait for the device of a TPM that the firmware announces.
	tpmTimeout = 30 * time.Second
)

// keyLength is the length of a disk key: 160 bits, as letters and digits that a user can type.
const keyLength = 32

var recoveryKeyPattern = regexp.MustCompile(fmt.Sprintf(`^[A-Z2-7]{%d}$`, keyLength))

// Files in boot.UnlockDir of /oem, which stays readable when the secrets of /oem are encrypted.
const (
	// lockFile protects the disk key (package unlock).
	lockFile = "unlock.json"
	// recoveryFile holds the recovery key: the disk key, encrypted with age to the admins' keys.
	recoveryFile = "recovery.age"
	// inProgressFile exists while the partition is being encrypted. The partition holds no data then, so a boot that
	// finds the file starts over.
	inProgressFile = "encrypting"
)

// Keys unlocks a machine's encrypted data, automatically or with a typed recovery key.
type Keys struct {
	OEM string // where COS_OEM is mounted
	// Notify shows a message on the console.
	Notify func(text string)
	// BeforePrompt is called before each prompt for the recovery key. It may be nil.
	BeforePrompt func()
	// Stalled is called if the disk has been locked for StallTimeout without a typed key, unless that is zero. If it
	// returns, the wait continues.
	Stalled      func(reason string)
	StallTimeout time.Duration

	consoles    []string                                 // where a user may type the recovery key
	openTPM     func() (*unlock.TPM, error)              // the machine's TPM
	run         func(context.Context, toolCommand) error // runs an external command
	step        func(name string)                        // called after each durable step
	promptDelay time.Duration                            // delay before the first console prompt
}

func newKeys(oem string) Keys {
	return Keys{
		OEM: oem, Notify: func(string) {}, consoles: boot.Consoles{}.Devices(),
		openTPM: waitForTPM, run: runTool, step: func(string) {}, promptDelay: 10 * time.Second,
	}
}

// RecoveryPath returns the path of the recovery key, which is encrypted to the disk's owners.
func RecoveryPath(oem string) string { return filepath.Join(oem, boot.UnlockDir, recoveryFile) }

func (k *Keys) path(name string) string { return filepath.Join(k.OEM, boot.UnlockDir, name) }

// KeyPath returns the path of the cached disk key in the encrypted part of /oem. Once that is unlocked, no further
// unlock needs the TPM.
func KeyPath(oem string) string { return filepath.Join(oem, "muster", "disk.key") }

func (k *Keys) cachedKeyPath() string { return KeyPath(k.OEM) }

// openFunc unlocks a partition or directory. It returns ErrWrongKey if the key does not match.
type openFunc func(ctx context.Context, key []byte) error

// unlock calls open with the machine's own key or a typed recovery key; what names the target in prompts. It waits
// indefinitely, because a reboot would not help.
func (k *Keys) unlock(ctx context.Context, what string, open openFunc) error {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	defer work.Wait()
	defer cancel()
	keys, reasons, typed := make(chan []byte), make(chan string), make(chan string)
	work.Go(func() { k.findKey(ctx, keys, reasons) })

	status, listening := "waiting for the disk key", false
	remind := time.NewTimer(k.promptDelay)
	defer remind.Stop()
	stalled := k.stallTimer()
	for {
		select {
		case <-stalled:
			k.Stalled(status)
		case key := <-keys:
			err := open(ctx, key)
			if !errors.Is(err, ErrWrongKey) {
				return err // success, or an error that another key cannot fix
			}
			status = "the key stored on this machine belongs to another disk"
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
			if k.BeforePrompt != nil {
				k.BeforePrompt()
			}
			k.Notify(what + " is LOCKED: " + status + ".")
			k.Notify("The disk will unlock automatically once this is fixed. To unlock now, type the recovery key and " +
				"press Enter. To get the key, run `muster node recovery-key NAME` on another node of the site " +
				"(docs/guides/encryption.md).")
			remind.Reset(reminderInterval)
		case word := <-typed:
			key := parseRecoveryKey(word)
			if !recoveryKeyPattern.Match(key) {
				// A device on a serial console must delay neither the automatic unlock nor Stalled.
				k.Notify(fmt.Sprintf("%v: a key has %d characters, A to Z and 2 to 7", ErrWrongKey, keyLength))
				continue
			}
			stalled = k.stallTimer()
			if err := open(ctx, key); err != nil {
				k.Notify(err.Error())
				continue
			}
			if err := k.store(key); err != nil {
				k.Notify("Recovery key accepted, but it could not be stored and will be required again on the next boot: " +
					err.Error())
				return nil
			}
			k.Notify("Recovery key accepted. The disk will unlock automatically from now on.")
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (k *Keys) stallTimer() <-chan time.Time {
	if k.StallTimeout <= 0 {
		return nil
	}
	return time.After(k.StallTimeout)
}

// findKey retries until it can send the disk key to keys. It sends the reason for each failure to reasons.
func (k *Keys) findKey(ctx context.Context, keys chan<- []byte, reasons chan<- string) {
	retry := time.NewTicker(retryInterval)
	defer retry.Stop()
	for {
		key, err := k.key()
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

func (k *Keys) key() ([]byte, error) {
	if key, err := os.ReadFile(k.cachedKeyPath()); err == nil {
		return key, nil
	}
	return k.unseal()
}

func (k *Keys) unseal() ([]byte, error) {
	tpm, err := k.openTPM()
	if err != nil {
		return nil, err
	}
	defer tpm.Close() // nothing to flush
	return tpm.Load(k.path(lockFile))
}

func describeUnlockError(err error) string {
	switch {
	case errors.Is(err, unlock.ErrOtherMachine):
		return "this machine's TPM cannot unseal the disk key. The disk belongs to another machine, the mainboard " +
			"was replaced, or the TPM was cleared"
	case errors.Is(err, unlock.ErrNoTPM):
		return "the disk key is sealed by a TPM, but none was found. Enable the TPM in the firmware settings"
	case errors.Is(err, fs.ErrNotExist):
		return "the sealed disk key is missing from COS_OEM"
	}
	return err.Error()
}

// newKey returns the key for an empty disk. It reuses the key of the secrets in /oem, if there is one.
func (k *Keys) newKey() ([]byte, error) {
	if key, err := os.ReadFile(k.cachedKeyPath()); err == nil {
		return key, nil
	}
	key := []byte((rand.Text() + rand.Text())[:keyLength])
	err := k.store(key)
	if errors.Is(err, unlock.ErrNoTPM) {
		return nil, fmt.Errorf("install.encrypted_partitions is set, but %w. Enable it in the firmware settings, or "+
			"reinstall without that setting", err)
	}
	return key, err
}

// store creates or replaces the lock for automatic unlocking. The key must be new or verified. Without a TPM, it
// returns unlock.ErrNoTPM and changes nothing.
func (k *Keys) store(key []byte) error {
	tpm, err := k.openTPM()
	if err != nil {
		return err
	}
	defer tpm.Close() // nothing to flush
	if err := os.MkdirAll(k.path(""), 0o755); err != nil {
		return err
	}
	return tpm.Store(k.path(lockFile), key)
}

// parseRecoveryKey normalises a typed recovery key, ignoring case, spaces and dashes.
func parseRecoveryKey(line string) []byte {
	words := strings.FieldsFunc(line, func(c rune) bool { return c <= ' ' || c == '-' })
	return []byte(strings.ToUpper(strings.Join(words, "")))
}

// removeDurably removes a file, if it exists, and syncs its directory.
func removeDurably(path string) error {
	err := os.Remove(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, durable.Sync(filepath.Dir(path)))
}

// waitForTPM opens the TPM. If the firmware announces one, it waits for the driver, which may load after the disk's.
func waitForTPM() (*unlock.TPM, error) {
	if _, err := os.Stat("/sys/firmware/acpi/tables/TPM2"); err != nil {
		return unlock.OpenTPM(unlock.TPMDevice)
	}
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(tpmTimeout); time.Now().Before(end); <-tick.C {
		if tpm, err := unlock.OpenTPM(unlock.TPMDevice); !errors.Is(err, unlock.ErrNoTPM) {
			return tpm, err
		}
	}
	return nil, errors.New("the firmware announces a TPM, but its device has not appeared. " +
		"Use an image with its driver")
}
