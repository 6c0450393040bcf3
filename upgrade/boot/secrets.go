package boot

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Entries of a partly encrypted COS_OEM. Users may add their own files next to them.
const (
	SecretsDir      = "muster-secrets" // the encrypted directory, mounted on /oem
	UnlockDir       = "muster-disk"    // the files needed to unlock it
	EnvironmentFile = "grubenv"        // the GRUB environment
	// RecoveryConfigFile is the configuration of a recovery system that cannot open the secrets.
	RecoveryConfigFile = "muster-recovery.yaml"
)

// plainOEM is the mount point of COS_OEM while the encrypted directory is mounted on /oem.
const plainOEM = "/run/initramfs/cos-oem"

// RecoveryConfigPath is where [RecoveryConfigFile] is while the secrets are unlocked.
const RecoveryConfigPath = plainOEM + "/" + RecoveryConfigFile

// shortWaitTimeout is how long recovery waits for an automatic unlock or for the recovery key.
const shortWaitTimeout = "2m"

// openSecrets unlocks the encrypted directory of COS_OEM and mounts it over oem.
func (m *machine) openSecrets(oem, option string) error {
	dir := filepath.Join(oem, SecretsDir)
	_, err := os.Stat(dir)
	exists := err == nil
	needed := exists || (option == optionEncrypt && m.isEncrypted())
	if m.secretsMounted || !needed {
		return nil
	}
	args := []string{"internal", "disk", "secrets"}
	switch {
	case !exists:
		args = append(args, "--encrypt")
	case option == optionShortWait:
		args = append(args, "--for", shortWaitTimeout)
	}
	_, err = m.runUnlocker(args...)
	if _, open := os.Stat(filepath.Join(dir, "muster")); open != nil {
		_, plain := os.Stat(filepath.Join(oem, UnlockDir))
		switch _, locked := os.Stat(dir); {
		case locked == nil && option == optionShortWait:
			return errors.New("/oem is locked; continuing without its secrets, only SSH key login is available")
		case locked == nil, plain != nil:
			return fmt.Errorf("unlock the secrets in /oem: %w", cmp.Or(err, open))
		}
		m.addProblem("the secrets in /oem are not encrypted: %v", err)
		return nil
	}
	if err != nil {
		m.addProblem("%v", err) // not fatal: the secrets are unlocked
	}
	m.secretsMounted = true
	return mountSecrets(oem, m.path(plainOEM))
}

// isEncrypted reports whether this boot has opened an encrypted partition.
func (m *machine) isEncrypted() bool {
	for _, device := range m.unlocked {
		if device != "" {
			return true
		}
	}
	return false
}

// mountSecrets moves COS_OEM from oem to plain and mounts the encrypted directory on oem. It bind-mounts the
// unencrypted GRUB environment and unlock directory into it.
func mountSecrets(oem, plain string) error {
	if err := os.MkdirAll(plain, 0o755); err != nil {
		return err
	}
	if err := unix.Mount(oem, plain, "", unix.MS_MOVE, ""); err != nil {
		return fmt.Errorf("move %s to %s: %w", oem, plain, err)
	}
	if err := bind(filepath.Join(plain, SecretsDir), oem); err != nil {
		return err
	}
	for _, name := range []string{EnvironmentFile, UnlockDir} {
		from, to := filepath.Join(plain, name), filepath.Join(oem, name)
		if name == EnvironmentFile {
			if f, err := os.OpenFile(from, os.O_CREATE, 0o644); err == nil { // muster rewrites it in place
				f.Close()
			}
		}
		if err := unix.Mount(from, to, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mount %s on %s: %w", from, to, err)
		}
	}
	return nil
}
