package client

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"golang.org/x/crypto/ssh"
	"golang.org/x/term"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/identity"
)

// KeyFile, in [Config.Dir], has the user's key in OpenSSH's format, so `ssh-keygen -p` sets its passphrase. An SSH agent
// cannot hold it, because the key also decrypts.
const KeyFile = "id_ed25519"

// The environment variables that replace the prompt for the key's passphrase.
const (
	PassphraseEnv = "MUSTER_PASSPHRASE"
	AskpassEnv    = "MUSTER_ASKPASS" // a program that prints it, and gets the prompt as its argument, like SSH_ASKPASS
)

// unlockedKeys has a func() (unlockedKey, error) for the text of each encrypted key, so that a process asks only once.
var unlockedKeys sync.Map

type unlockedKey struct {
	private    any
	passphrase string
}

// Key returns the user's key, generating it on first use. Unlike a node's key it is not bound to hardware, so it can be
// copied to another laptop. The first call may wait for the user to enter a passphrase.
func (cfg Config) Key() (*identity.Identity, error) {
	key, err := cfg.readKey()
	if err != nil {
		return nil, api.UsageError(fmt.Errorf("read your key %s: %w", cfg.KeyPath(), err))
	}
	private, isEd25519 := key.private.(*ed25519.PrivateKey)
	if !isEd25519 {
		return nil, api.UsageError(fmt.Errorf("%s is not an Ed25519 key in OpenSSH's format", cfg.KeyPath()))
	}
	return identity.FromSeed(private.Seed())
}

// KeyPath returns the path of the [KeyFile].
func (cfg Config) KeyPath() string { return filepath.Join(cfg.Dir, KeyFile) }

// UnlockedEnv returns the environment for a child that runs Muster, and must not ask for the passphrase again.
func (cfg Config) UnlockedEnv() ([]string, error) {
	key, err := cfg.readKey()
	return append(os.Environ(), PassphraseEnv+"="+key.passphrase), err
}

// ReadIdentity returns the Ed25519 or RSA key in a file of OpenSSH's format, such as the [KeyFile], for decrypting with
// age. It gets a passphrase like [Config.Key].
func ReadIdentity(path string) (age.Identity, error) {
	text, err := durable.ReadFileLimit(path, MaxFileSize)
	var key unlockedKey
	if err == nil {
		key, err = unlockKey(path, text)
	}
	if err != nil {
		return nil, api.UsageError(fmt.Errorf("read the key %s: %w", path, err))
	}
	switch private := key.private.(type) {
	case *ed25519.PrivateKey:
		return agessh.NewEd25519Identity(*private)
	case *rsa.PrivateKey:
		return agessh.NewRSAIdentity(private)
	}
	return nil, api.UsageError(fmt.Errorf("%s is neither an Ed25519 key nor an RSA key", path))
}

func (cfg Config) readKey() (unlockedKey, error) {
	text, err := durable.ReadFileLimit(cfg.KeyPath(), MaxFileSize)
	if errors.Is(err, fs.ErrNotExist) {
		text, err = cfg.createKey()
	}
	if err != nil {
		return unlockedKey{}, err
	}
	return unlockKey(cfg.KeyPath(), text)
}

// unlockKey parses the text of the key at path.
func unlockKey(path string, text []byte) (key unlockedKey, err error) {
	key.private, err = ssh.ParseRawPrivateKey(text)
	if !errors.As(err, new(*ssh.PassphraseMissingError)) {
		return key, err
	}
	unlock, _ := unlockedKeys.LoadOrStore(string(text), sync.OnceValues(func() (key unlockedKey, err error) {
		if key.passphrase, err = readPassphrase("Passphrase for " + path + ": "); err == nil {
			key.private, err = ssh.ParseRawPrivateKeyWithPassphrase(text, []byte(key.passphrase))
		}
		if errors.Is(err, x509.IncorrectPasswordError) {
			err = errors.New("the passphrase is wrong")
		}
		return key, err
	}))
	return unlock.(func() (unlockedKey, error))()
}

// createKey returns the text of the new key, or of one that another process has created meanwhile.
func (cfg Config) createKey() ([]byte, error) {
	_, private, _ := ed25519.GenerateKey(nil) // crypto/rand never fails
	block, err := ssh.MarshalPrivateKey(private, "muster")
	if err := errors.Join(err, os.MkdirAll(cfg.Dir, 0o700)); err != nil {
		return nil, err
	}
	draft := cfg.KeyPath() + "." + rand.Text()
	if err := durable.WriteFile(draft, pem.EncodeToMemory(block), 0o600); err != nil {
		return nil, err
	}
	if err = os.Link(draft, cfg.KeyPath()); err == nil || errors.Is(err, fs.ErrExist) {
		err = errors.Join(os.Remove(draft), durable.Sync(cfg.Dir))
	} else { // FAT, as on the drive for offline keys, has no links
		err = durable.Rename(draft, cfg.KeyPath())
	}
	text, readErr := os.ReadFile(cfg.KeyPath())
	return text, cmp.Or(err, readErr)
}

// readPassphrase uses neither standard input nor standard output, which kubectl and ssh take for themselves.
func readPassphrase(prompt string) (string, error) {
	if passphrase := os.Getenv(PassphraseEnv); passphrase != "" {
		return passphrase, nil
	}
	if program := os.Getenv(AskpassEnv); program != "" {
		out, err := exec.Command(program, prompt).Output()
		if err != nil {
			return "", fmt.Errorf("run $%s: %w", AskpassEnv, err)
		}
		return strings.TrimRight(string(out), "\r\n"), nil
	}
	tty, err := process.OpenTerminal()
	if err == nil {
		defer tty.Close()
	}
	if err != nil || !term.IsTerminal(int(os.Stderr.Fd())) { // nobody would see the prompt, as during shell completion
		return "", fmt.Errorf("the key has a passphrase, but there is no terminal. Set $%s or $%s", AskpassEnv, PassphraseEnv)
	}
	// With term.ReadPassword, Ctrl-C would only cancel the command's context, and leave the prompt waiting.
	state, err := term.MakeRaw(int(tty.Fd()))
	if err != nil {
		return "", err
	}
	passphrase, err := term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{tty, os.Stderr}, "").ReadPassword(prompt)
	return passphrase, errors.Join(err, term.Restore(int(tty.Fd()), state))
}
