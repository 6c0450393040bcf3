package unlock

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"reflect"
	"slices"
	"sync"

	"github.com/muster-edge/muster/internal/durable"
)

// ErrKeyMismatch is returned before a disk key could be forgotten, or a wrong one kept.
var ErrKeyMismatch = errors.New("this is not the key of the disk")

// ErrReplaced is returned when somebody has made another lock of the file. Open reads that one.
var ErrReplaced = errors.New("another lock took its place")

// Lock keeps the key of this machine's disk. One Lock at a time may change a file; any number may read it.
type Lock struct {
	path    string
	sealer  Sealer
	secrets secrets
	// exchange asks other machines: (*requester).run, on the links of this one. Tests have links of their own.
	exchange func(*requester, context.Context) error
	useLink  func(name string) bool // on which it asks
	step     func(name string)      // is told each step of a change that is on the disk

	changeMu sync.Mutex // held while neighbours are asked whether a new file works, too

	reloadMu  sync.Mutex
	lastInfo  os.FileInfo // the file that Reload read last
	reloadErr error       // why it did not take it

	revocations revocationCache

	mu        sync.Mutex
	file      lockFile
	responder *responder
}

// NewDiskKey returns the key for a new disk.
func NewDiskKey() []byte { return randomSecret() }

// Create makes the lock of a disk, which opens with the chip alone: it has no neighbours yet. The machine gets a new
// identity.
//
// A lock that is there already is replaced if it keeps the same key. So a machine whose TPM forgot everything gets a new
// lock for the disk that it has, once the recovery key opened that. A lock with another key must be removed first, by
// somebody who knows that nothing on the disk is wanted any more: else the error is ErrKeyMismatch.
func Create(path string, sealer Sealer, diskKey []byte) (*Lock, error) {
	if len(diskKey) != secretSize {
		return nil, fmt.Errorf("create %s: %w: it has %d bytes", path, ErrKeyMismatch, len(diskKey))
	}
	old, err := readFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, err
	case !bytes.Equal(old.DiskKeySum, fingerprint(diskKey)):
		return nil, fmt.Errorf("create %s: %w", path, ErrKeyMismatch)
	}
	f, kept, err := newFile(sealer, diskKey)
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", path, err)
	}
	l := newEmptyLock(path, sealer)
	l.secrets = kept
	if err := l.write(f); err != nil {
		return nil, err
	}
	return l, nil
}

func newEmptyLock(path string, sealer Sealer) *Lock {
	return &Lock{
		path: path, sealer: sealer, exchange: (*requester).run, useLink: func(string) bool { return true }, step: func(string) {},
	}
}

func newFile(sealer Sealer, diskKey []byte) (lockFile, secrets, error) {
	f := lockFile{Version: fileVersion, TPM: IsTPM(sealer), DiskKeySum: fingerprint(diskKey)}
	own, err := newSecrets()
	if err != nil {
		return f, own, err
	}
	f.Identity.Seal = own.seal.PublicKey().Bytes()
	if f.Secrets, err = sealer.seal(own.bytes()); err != nil {
		return f, own, err
	}
	// Better now than with the next start, when the disk needs them.
	if back, err := sealer.open(f.Secrets); err != nil || !bytes.Equal(back, own.bytes()) {
		return f, own, errors.Join(errors.New("the TPM does not give back what it keeps"), err)
	}
	if f.Signer, f.Identity.Sign, err = sealer.newSigner(); err != nil {
		return f, own, err
	}
	f.DiskKey, err = own.wrapKey(diskKey, nil)
	return f, own, err
}

// Open returns the lock of a disk. The errors are fs.ErrNotExist, ErrOtherMachine, ErrTPMMissing and
// *durable.CorruptError, and those of a TPM that does not work.
func Open(path string, sealer Sealer) (*Lock, error) {
	f, err := readFile(path)
	if err != nil {
		return nil, err
	}
	l := newEmptyLock(path, sealer)
	if !f.TPM {
		l.sealer = noTPM{} // the machine had none, or its firmware had switched it off
	} else if !IsTPM(sealer) {
		return nil, fmt.Errorf("open %s: %w", path, ErrTPMMissing)
	}
	kept, err := l.sealer.open(f.Secrets)
	if err == nil {
		l.secrets, err = parseSecrets(kept)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	l.set(f)
	return l, nil
}

// SetLinkFilter has the lock look for other machines only on the network interfaces for which links returns true. Call it
// before any other method.
func (l *Lock) SetLinkFilter(links func(name string) bool) { l.useLink = links }

func (l *Lock) set(f lockFile) {
	self := f.Identity.id()
	resp := newResponder(self, l.secrets, l.secrets.newRemotes(self, f.Clients))
	resp.revoked = slices.Concat(f.Revoked...)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.file, l.responder = f, resp
}

// Reload reads the file again if another process has changed it. The errors are fs.ErrNotExist, *durable.CorruptError and
// ErrReplaced; the lock stays as it was then.
func (l *Lock) Reload() error {
	l.reloadMu.Lock()
	defer l.reloadMu.Unlock()
	now, err := os.Stat(l.path)
	if err != nil {
		return err
	}
	if l.lastInfo == nil || !os.SameFile(now, l.lastInfo) || !now.ModTime().Equal(l.lastInfo.ModTime()) {
		l.lastInfo, l.reloadErr = now, l.reload()
	}
	return l.reloadErr
}

func (l *Lock) reload() error {
	f, err := readFile(l.path)
	if err != nil {
		return err
	}
	before := l.current()
	if !reflect.DeepEqual(f.Identity, before.Identity) {
		return fmt.Errorf("%s: %w", l.path, ErrReplaced)
	}
	if !reflect.DeepEqual(f, before) {
		l.set(f)
	}
	return nil
}

// update replaces the file, if anything in it is to be another.
func (l *Lock) update(mutate func(*lockFile) error) error {
	l.changeMu.Lock()
	defer l.changeMu.Unlock()
	before := l.current()
	f := before
	if err := mutate(&f); err != nil {
		return fmt.Errorf("change %s: %w", l.path, err)
	}
	if reflect.DeepEqual(f, before) {
		return overwriteOld(l.path) // the power may have failed in the change before
	}
	return l.write(f)
}

func (l *Lock) current() lockFile {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.file
}

// Identity is what other machines have to know of this one.
func (l *Lock) Identity() Identity { return l.current().Identity }

// Sign signs a SHA-256 digest with the lock's signing key, and returns r and s of 32 bytes each. The signed text must
// begin with a context of its own, because the same key signs the requests for a share.
func (l *Lock) Sign(digest [32]byte) ([]byte, error) {
	return l.sealer.sign(l.current().Signer, digest)
}

// HasTPM tells whether somebody who copies the disk lacks something.
func (l *Lock) HasTPM() bool { return l.current().TPM }

// Peers returns the IDs of those of whom one has to answer before the disk opens; none if the chip is enough.
func (l *Lock) Peers() []string {
	var ids []string
	for _, n := range l.current().Peers {
		ids = append(ids, n.ID())
	}
	return ids
}

// Key returns the key of the disk. A lock with neighbours asks them on every link, until one gives its share back. If ctx
// ends before, the error is ErrNoResponse, and says where they were asked. Asking again may help.
func (l *Lock) Key(ctx context.Context) ([]byte, error) {
	key, err := l.key(ctx, l.current())
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", l.path, err)
	}
	return key, nil
}

func (l *Lock) key(ctx context.Context, f lockFile) ([]byte, error) {
	var share []byte
	if len(f.Peers) > 0 {
		a, err := l.shareRequester(f)
		if err == nil {
			err = l.exchange(a, ctx)
		}
		if err != nil {
			return nil, err
		}
		share = a.share
	}
	key, err := l.secrets.unwrapKey(f.DiskKey, share)
	if err != nil {
		return nil, &durable.CorruptError{File: l.path, Reason: "the key in it does not open"}
	}
	return key, nil
}
