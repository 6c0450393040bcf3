package boot

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Entries of COS_OEM, where a part of it is encrypted. People put files of their own beside these.
const (
	SecretsDir      = "muster-secrets" // what is in it, is in /oem
	UnlockDir       = "muster-disk"    // what opens it
	EnvironmentFile = "grubenv"        // the boot loader's
)

// plainOEM is where COS_OEM is mounted while /oem shows its secrets.
const plainOEM = "/run/initramfs/cos-oem"

// shortWaitTimeout is how long a recovery system waits for what opens the secrets, or for somebody who types the recovery key.
const shortWaitTimeout = "2m"

// openSecrets has oem, where COS_OEM is mounted, show what is encrypted there.
func (m *machine) openSecrets(oem, option string) error {
	dir := filepath.Join(oem, SecretsDir)
	_, err := os.Stat(dir)
	exists := err == nil
	needed := exists || (option == optionEncrypt && m.isEncrypted())
	if m.secretsMounted || !needed {
		return nil
	}
	args := []string{"disk", "secrets"}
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
			return errors.New("/oem is locked: this system has nothing of it but who may log in with an SSH key")
		case locked == nil, plain != nil:
			return fmt.Errorf("open the secrets of /oem: %w", cmp.Or(err, open))
		}
		m.addProblem("the secrets of /oem are not encrypted: %v", err)
		return nil
	}
	if err != nil {
		m.addProblem("%v", err) // they are open
	}
	m.secretsMounted = true
	return mountSecrets(oem, m.path(plainOEM))
}

// isEncrypted tells whether this boot has opened an encrypted partition.
func (m *machine) isEncrypted() bool {
	for _, device := range m.unlocked {
		if device != "" {
			return true
		}
	}
	return false
}

// mountSecrets moves COS_OEM from oem to plain, and has oem show the secrets, with what stays readable mounted into
// them: the boot loader's environment, and what opens the secrets.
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
			if f, err := os.OpenFile(from, os.O_CREATE, 0o644); err == nil { // muster makes a new one, in place
				f.Close()
			}
		}
		if err := unix.Mount(from, to, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mount %s on %s: %w", from, to, err)
		}
	}
	return nil
}
