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

// ErrOtherKey is returned before a disk key could be forgotten, or a wrong one kept.
var ErrOtherKey = errors.New("this is not the key of the disk")

// ErrReplaced is returned when somebody has made another lock of the file. Open reads that one.
var ErrReplaced = errors.New("another lock took its place")

// Lock keeps the key of this machine's disk. One Lock at a time may change a file; any number may read it.
type Lock struct {
	path    string
	chip    Chip
	secrets secrets
	// converse asks other machines: (*asking).run, on the links of this one. Tests have links of their own.
	converse func(*asking, context.Context) error
	links    func(name string) bool // on which it asks
	step     func(name string)      // is told each step of a change that is on the disk

	changing sync.Mutex // held while neighbours are asked whether a new file works, too

	reading sync.Mutex
	read    os.FileInfo // the file that Follow read last
	unread  error       // why it did not take it

	heard heard

	mu       sync.Mutex
	file     file
	answerer *answerer
}

// NewDiskKey returns the key for a new disk.
func NewDiskKey() []byte { return random() }

// Create makes the lock of a disk, which opens with the chip alone: it has no neighbours yet. The machine gets a new
// identity.
//
// A lock that is there already is replaced if it keeps the same key. So a machine whose TPM forgot everything gets a new
// lock for the disk that it has, once the recovery key opened that. A lock with another key must be removed first, by
// somebody who knows that nothing on the disk is wanted any more: else the error is ErrOtherKey.
func Create(path string, chip Chip, diskKey []byte) (*Lock, error) {
	if len(diskKey) != secretSize {
		return nil, fmt.Errorf("create %s: %w: it has %d bytes", path, ErrOtherKey, len(diskKey))
	}
	old, err := readFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, err
	case !bytes.Equal(old.DiskKeySum, sum(diskKey)):
		return nil, fmt.Errorf("create %s: %w", path, ErrOtherKey)
	}
	f, kept, err := newFile(chip, diskKey)
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", path, err)
	}
	l := lockAt(path, chip)
	l.secrets = kept
	if err := l.write(f); err != nil {
		return nil, err
	}
	return l, nil
}

func lockAt(path string, chip Chip) *Lock {
	return &Lock{
		path: path, chip: chip, converse: (*asking).run, links: func(string) bool { return true }, step: func(string) {},
	}
}

func newFile(chip Chip, diskKey []byte) (file, secrets, error) {
	f := file{Version: fileVersion, TPM: IsTPM(chip), DiskKeySum: sum(diskKey)}
	own, err := newSecrets()
	if err != nil {
		return f, own, err
	}
	f.Identity.Seal = own.seal.PublicKey().Bytes()
	if f.Secrets, err = chip.seal(own.bytes()); err != nil {
		return f, own, err
	}
	// Better now than with the next start, when the disk needs them.
	if back, err := chip.open(f.Secrets); err != nil || !bytes.Equal(back, own.bytes()) {
		return f, own, errors.Join(errors.New("the TPM does not give back what it keeps"), err)
	}
	if f.Signer, f.Identity.Sign, err = chip.newSigner(); err != nil {
		return f, own, err
	}
	f.DiskKey, err = own.lockKey(diskKey, nil)
	return f, own, err
}

// Open returns the lock of a disk. The errors are fs.ErrNotExist, ErrOtherMachine, ErrTPMGone and
// *durable.CorruptError, and those of a TPM that does not work.
func Open(path string, chip Chip) (*Lock, error) {
	f, err := readFile(path)
	if err != nil {
		return nil, err
	}
	l := lockAt(path, chip)
	if !f.TPM {
		l.chip = noTPM{} // the machine had none, or its firmware had switched it off
	} else if !IsTPM(chip) {
		return nil, fmt.Errorf("open %s: %w", path, ErrTPMGone)
	}
	kept, err := l.chip.open(f.Secrets)
	if err == nil {
		l.secrets, err = readSecrets(kept)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	l.set(f)
	return l, nil
}

// AskOn has the lock look for other machines only on the network interfaces for which links returns true. Call it
// before any other method.
func (l *Lock) AskOn(links func(name string) bool) { l.links = links }

func (l *Lock) set(f file) {
	self := f.Identity.id()
	answerer := newAnswerer(self, l.secrets, l.secrets.knowAll(self, f.Answered))
	answerer.dropped = slices.Concat(f.Dropped...)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.file, l.answerer = f, answerer
}

// Follow reads the file again if another process has changed it. The errors are fs.ErrNotExist, *durable.CorruptError and
// ErrReplaced; the lock stays as it was then.
func (l *Lock) Follow() error {
	l.reading.Lock()
	defer l.reading.Unlock()
	now, err := os.Stat(l.path)
	if err != nil {
		return err
	}
	if l.read == nil || !os.SameFile(now, l.read) || !now.ModTime().Equal(l.read.ModTime()) {
		l.read, l.unread = now, l.readAgain()
	}
	return l.unread
}

func (l *Lock) readAgain() error {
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

// change replaces the file, if anything in it is to be another.
func (l *Lock) change(how func(*file) error) error {
	l.changing.Lock()
	defer l.changing.Unlock()
	before := l.current()
	f := before
	if err := how(&f); err != nil {
		return fmt.Errorf("change %s: %w", l.path, err)
	}
	if reflect.DeepEqual(f, before) {
		return overwriteOld(l.path) // the power may have failed in the change before
	}
	return l.write(f)
}

func (l *Lock) current() file {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.file
}

// Identity is what other machines have to know of this one.
func (l *Lock) Identity() Identity { return l.current().Identity }

// Sign signs a SHA-256 digest with the lock's signing key, and returns r and s of 32 bytes each. The signed text must
// begin with a context of its own, because the same key signs the requests for a share.
func (l *Lock) Sign(digest [32]byte) ([]byte, error) { return l.chip.sign(l.current().Signer, digest) }

// HasTPM tells whether somebody who copies the disk lacks something.
func (l *Lock) HasTPM() bool { return l.current().TPM }

// Neighbours returns the IDs of those of whom one has to answer before the disk opens; none if the chip is enough.
func (l *Lock) Neighbours() []string {
	var ids []string
	for _, n := range l.current().Neighbours {
		ids = append(ids, n.ID())
	}
	return ids
}

// Key returns the key of the disk. A lock with neighbours asks them on every link, until one gives its share back. If ctx
// ends before, the error is ErrNobodyAnswered, and says where they were asked. Asking again may help.
func (l *Lock) Key(ctx context.Context) ([]byte, error) {
	key, err := l.key(ctx, l.current())
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", l.path, err)
	}
	return key, nil
}

func (l *Lock) key(ctx context.Context, f file) ([]byte, error) {
	var share []byte
	if len(f.Neighbours) > 0 {
		a, err := l.asking(f)
		if err == nil {
			err = l.converse(a, ctx)
		}
		if err != nil {
			return nil, err
		}
		share = a.share
	}
	key, err := l.secrets.unlockKey(f.DiskKey, share)
	if err != nil {
		return nil, &durable.CorruptError{File: l.path, Reason: "the key in it does not open"}
	}
	return key, nil
}
