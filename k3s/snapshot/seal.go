package snapshot

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/upstream"
)

// sealedFile is the data file of a sealed snapshot: a compressed and encrypted tar archive of an ordinary snapshot,
// with the metadata first. `age -d -i KEY sealed.age | zstd -d | tar x` opens it without Muster.
const sealedFile = "sealed.age"

// maxIdentities limits a key to 7.5 kB. A node keeps only ten sealed snapshots, so older identities matter only for
// copies that are stored elsewhere.
const maxIdentities = 100

// NewKey returns a key for sealing and unsealing snapshots, which replaces previous unless that is empty.
//
// A key is an age identity file with one identity per line, newest first. The first one seals, and each of them
// unseals, so the new key also opens the snapshots of previous. A snapshot cannot be forged without one of them
// either, because an age file does not reveal its recipient's public key.
func NewKey(previous string) (string, error) {
	newest, err := age.GenerateX25519Identity()
	if err != nil {
		return "", fmt.Errorf("generate a snapshot key: %w", err)
	}
	all := append([]string{newest.String()}, strings.Fields(previous)...)
	return strings.Join(all[:min(len(all), maxIdentities)], "\n"), nil
}

// ErrWrongKey means that a snapshot was sealed with another key.
var ErrWrongKey = errors.New("the snapshot was encrypted with a different key")

// errInvalidKey replaces age's errors, which may quote part of the key.
var errInvalidKey = errors.New("invalid key: each line of a snapshot key begins with AGE-SECRET-KEY-1")

// parseKey returns the recipient that seals, and the identities that unseal.
func parseKey(text string) (newest age.Recipient, all []age.Identity, _ error) {
	for line := range strings.FieldsSeq(text) {
		identity, err := age.ParseX25519Identity(line)
		if err != nil {
			return nil, nil, errInvalidKey
		}
		if newest == nil {
			newest = identity.Recipient()
		}
		all = append(all, identity)
	}
	if newest == nil {
		return nil, nil, errInvalidKey
	}
	return newest, all, nil
}

// Seal is like [Store.Save], but encrypts the snapshot, so that it can be stored on a machine that must not read it.
func (s Store) Seal(
	ctx context.Context, snap Snapshot, key string, etcd func(io.Writer) error,
) (_ Snapshot, err error) {
	recipient, _, err := parseKey(key)
	if err != nil {
		return Snapshot{}, err
	}
	var size int64
	if snap.Kind, size, err = s.statDatastore(); err != nil {
		return Snapshot{}, err
	}
	snap = snap.withTimestamp() // the timestamp is sealed too
	snap.Sealed = true
	return s.create(snap, 2*size, func(dir string) error { // plaintext and ciphertext briefly coexist
		names, err := s.copyRunning(ctx, snap.Kind, dir, etcd)
		if err != nil {
			return err
		}
		err = durable.Write(filepath.Join(dir, sealedFile), 0o600, func(w io.Writer) error {
			return seal(w, snap, dir, names, recipient)
		})
		for _, name := range names {
			err = errors.Join(err, os.Remove(filepath.Join(dir, name)))
		}
		return err
	})
}

func seal(w io.Writer, snap Snapshot, dir string, names []string, to age.Recipient) error {
	snap.Sealed, snap.Size = false, 0
	for _, name := range names {
		info, err := os.Stat(filepath.Join(dir, name))
		if err != nil {
			return err
		}
		snap.Size += info.Size()
	}
	head, err := json.Marshal(snap)
	if err != nil {
		return err
	}
	encrypted, err := age.Encrypt(w, to)
	if err != nil {
		return err
	}
	// One thread and a small window: memory matters more than speed here.
	compressed, err := zstd.NewWriter(encrypted,
		zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true), zstd.WithWindowSize(1<<20))
	if err != nil {
		return err
	}
	archive := tar.NewWriter(compressed)
	err = archive.WriteHeader(&tar.Header{Name: metadataFile, Mode: 0o600, Size: int64(len(head))})
	if err == nil {
		_, err = archive.Write(head)
	}
	for _, name := range names {
		if err == nil {
			err = pack(archive, dir, name)
		}
	}
	return errors.Join(err, archive.Close(), compressed.Close(), encrypted.Close())
}

func pack(archive *tar.Writer, dir, name string) error {
	info, err := os.Stat(filepath.Join(dir, name))
	if err != nil {
		return err
	}
	if err := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: info.Size()}); err != nil {
		return err
	}
	return copyTo(filepath.Join(dir, name), archive)
}

// OpenSealed opens a sealed snapshot's file, for another machine's [Store.Receive].
func (s Store) OpenSealed(snap Snapshot) (*os.File, error) {
	return os.Open(filepath.Join(s.dir(snap.Name), sealedFile))
}

// Receive stores another machine's sealed snapshot. Except for the size, its metadata is unverified.
func (s Store) Receive(snap Snapshot, from io.Reader) (Snapshot, error) {
	snap.Sealed, snap.Pinned = true, false
	size := snap.Size
	return s.create(snap, size, func(dir string) error {
		return durable.Write(filepath.Join(dir, sealedFile), 0o600, func(w io.Writer) error {
			_, err := io.CopyN(w, from, size)
			return err
		})
	})
}

// Unseal creates an ordinary snapshot from a sealed one, which is kept. The new snapshot's metadata comes from the
// encrypted archive. The error wraps ErrWrongKey if the key does not match.
func (s Store) Unseal(name, key string) (_ Snapshot, err error) {
	fail := func(err error) (Snapshot, error) {
		return Snapshot{}, fmt.Errorf("decrypt snapshot %s: %w", name, err)
	}
	_, identities, err := parseKey(key)
	if err != nil {
		return fail(err)
	}
	file, err := os.Open(filepath.Join(s.dir(name), sealedFile))
	if err != nil {
		return fail(err)
	}
	defer file.Close()
	decrypted, err := age.Decrypt(file, identities...)
	if none := (*age.NoIdentityMatchError)(nil); errors.As(err, &none) {
		err = ErrWrongKey
	}
	if err != nil {
		return fail(err)
	}
	expanded, err := zstd.NewReader(decrypted, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return fail(err)
	}
	defer expanded.Close()
	archive := tar.NewReader(expanded)
	snap, err := readMetadata(archive)
	if err != nil {
		return fail(err)
	}
	if before, err := s.findUnsealed(snap); err == nil { // left by an interrupted command
		return before, nil
	}
	snap.Pinned = true
	snap, err = s.create(snap, snap.Size, func(dir string) error { return unpack(archive, dir) })
	if err != nil {
		return fail(err)
	}
	return snap, nil
}

func readMetadata(archive *tar.Reader) (snap Snapshot, err error) {
	head, err := archive.Next()
	if err != nil {
		return snap, err
	}
	if head.Name != metadataFile {
		return snap, fmt.Errorf("unexpected first file %.64q in the archive", head.Name)
	}
	text, err := io.ReadAll(io.LimitReader(archive, maxMetadataSize))
	if err == nil {
		err = json.Unmarshal(text, &snap)
	}
	return snap, err
}

// findUnsealed returns an existing unsealed copy of a snapshot.
func (s Store) findUnsealed(of Snapshot) (Snapshot, error) {
	all, err := s.List()
	for _, snap := range all {
		sameOrigin := snap.Taken.Equal(of.Taken) && snap.Cluster == of.Cluster && snap.Reason == of.Reason
		if sameOrigin && snap.Pinned && !snap.Sealed {
			return snap, nil
		}
	}
	return Snapshot{}, errors.Join(err, ErrNotFound)
}

func unpack(archive *tar.Reader, dir string) error {
	known := slices.Concat([]string{tokenFile, etcdFile}, datastoreFiles[SQLite])
	for {
		head, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if !slices.Contains(known, head.Name) {
			return fmt.Errorf("unexpected file %.64q in the archive", head.Name)
		}
		if err := durable.Write(filepath.Join(dir, head.Name), 0o600, func(w io.Writer) error {
			_, err := io.Copy(w, archive)
			return err
		}); err != nil {
			return err
		}
	}
}

// ServerToken returns the server token stored in a snapshot, or "" if there is none. K3s needs it to decrypt the
// cluster's keys in the datastore.
func (s Store) ServerToken(snap Snapshot) (string, error) {
	text, err := durable.ReadFileLimit(filepath.Join(s.dir(snap.Name), tokenFile), maxMetadataSize)
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return upstream.ServerPassword(string(text)), err
}
