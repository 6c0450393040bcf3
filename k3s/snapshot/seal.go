package snapshot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
	"github.com/muster-edge/muster/k3s/upstream"
)

// sealedFile is the data file of a sealed snapshot, in the format of package archive.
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
		return s.sealRunning(ctx, snap.header(), dir, etcd, recipient)
	})
}

// Export is like [Store.Seal], but encrypts the snapshot to the recipients, which it maps from their descriptions, and
// does not store it. The file has no name, so its space is free again once the caller has closed it.
func (s Store) Export(
	ctx context.Context, snap Snapshot, to map[string]age.Recipient, etcd func(io.Writer) error,
) (file *os.File, err error) {
	var size int64
	if snap.Kind, size, err = s.statDatastore(); err != nil {
		return nil, err
	}
	snap.Pinned = true // it evicts no other
	header := snap.withTimestamp().header()
	header.Keys = slices.Sorted(maps.Keys(to))
	err = s.stage(snap, 2*size, func(dir string) error {
		err := s.sealRunning(ctx, header, dir, etcd, slices.Collect(maps.Values(to))...)
		if err == nil {
			file, err = os.Open(filepath.Join(dir, sealedFile))
		}
		return err
	})
	return file, err
}

func (snap Snapshot) header() archive.Header {
	return archive.Header{Taken: snap.Taken, Cluster: snap.Cluster, K3s: snap.K3s, Reason: snap.Reason, Kind: string(snap.Kind)}
}

// sealRunning writes the sealedFile of a running K3s's datastore to dir.
func (s Store) sealRunning(
	ctx context.Context, header archive.Header, dir string, etcd func(io.Writer) error, to ...age.Recipient,
) error {
	names, err := s.copyRunning(ctx, Kind(header.Kind), dir, etcd)
	if err != nil {
		return err
	}
	err = durable.Write(filepath.Join(dir, sealedFile), 0o600, func(w io.Writer) error {
		return archive.Write(w, header, dir, names, to...)
	})
	for _, name := range names {
		err = errors.Join(err, os.Remove(filepath.Join(dir, name)))
	}
	return err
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
// encrypted archive. The error wraps [archive.ErrWrongKey] if the key does not match.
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
	decrypted, err := archive.Decrypt(file, identities...)
	if err != nil {
		return fail(err)
	}
	r, err := archive.NewReader(decrypted)
	if err != nil {
		return fail(err)
	}
	defer r.Close()
	if before, err := s.findUnsealed(r.Header); err == nil { // left by an interrupted command
		return before, nil
	}
	snap, err := s.Unpack(r)
	if err != nil {
		return fail(err)
	}
	return snap, nil
}

// Unpack stores the snapshot in an archive, and pins it. It stores nothing if the archive or the datastore is damaged.
func (s Store) Unpack(r *archive.Reader) (Snapshot, error) {
	snap := Snapshot{Taken: r.Taken, Cluster: r.Cluster, K3s: r.K3s, Reason: r.Reason, Kind: Kind(r.Kind), Pinned: true}
	return s.create(snap, r.Size, func(dir string) error {
		if err := r.Each(func(name string, content io.Reader) error { return unpackFile(dir, name, content) }); err != nil {
			return err
		}
		return verifyCopy(snap.Kind, dir)
	})
}

// findUnsealed returns an existing unsealed copy of a snapshot.
func (s Store) findUnsealed(of archive.Header) (Snapshot, error) {
	all, err := s.List()
	for _, snap := range all {
		sameOrigin := snap.Taken.Equal(of.Taken) && snap.Cluster == of.Cluster && snap.Reason == of.Reason
		if sameOrigin && snap.Pinned && !snap.Sealed {
			return snap, nil
		}
	}
	return Snapshot{}, errors.Join(err, ErrNotFound)
}

func unpackFile(dir, name string, content io.Reader) error {
	if name != tokenFile && name != etcdFile && !slices.Contains(datastoreFiles[SQLite], name) {
		return fmt.Errorf("unexpected file %.64q in the archive", name)
	}
	return durable.Write(filepath.Join(dir, name), 0o600, func(w io.Writer) error {
		_, err := io.Copy(w, content)
		return err
	})
}

// ErrNoToken means that a snapshot can be restored only in the cluster that took it.
var ErrNoToken = errors.New("it lacks K3s's token")

// ServerToken returns the server token stored in a snapshot, or an error that wraps [ErrNoToken]. K3s needs it to decrypt
// the cluster's keys in the datastore.
func (s Store) ServerToken(snap Snapshot) (string, error) {
	text, err := durable.ReadFileLimit(filepath.Join(s.dir(snap.Name), tokenFile), maxMetadataSize)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	token := upstream.ServerPassword(string(text))
	if token == "" {
		return "", fmt.Errorf("snapshot %s cannot be restored in another cluster: %w", snap.Name, ErrNoToken)
	}
	return token, nil
}
