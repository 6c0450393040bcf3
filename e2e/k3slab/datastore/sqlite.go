package datastore

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"

	"github.com/klauspost/compress/zstd"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

// kineProgram is the compressed binary of the module ../kine. It is empty in the sources; `build` supplies it.
//
//go:embed kine.zst
var kineProgram []byte

// SQLite is a running kine: the datastore of a server without etcd.
type SQLite struct {
	Store
	process *os.Process
	exited  chan struct{}
	err     error // valid once exited is closed
}

// OpenSQLite starts kine in the server directory, as K3s does (pkg/cluster/cluster.go, startStorage). K3s leaves
// the database, db/state.db, and its parameters to kine's defaults. Kine never outlives this process.
func OpenSQLite(ctx context.Context, serverDir string, minor int) (*SQLite, error) {
	s, err := startKine(ctx, serverDir)
	if err != nil {
		return nil, fmt.Errorf("creating storage endpoint: %w", err)
	}
	client, err := s.dial()
	if err == nil {
		err = errors.Join(migrate(ctx, client, true, minor), client.Close())
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func startKine(ctx context.Context, serverDir string) (*SQLite, error) {
	if err := os.MkdirAll(serverDir, 0o700); err != nil {
		return nil, err
	}
	program, err := unpackKine()
	if err != nil {
		return nil, err
	}
	defer program.Close()
	socket := filepath.Join(serverDir, "kine.sock")
	cmd := exec.Command("/proc/self/fd/3", socket)
	cmd.Args[0], cmd.ExtraFiles = "kine", []*os.File{program}
	cmd.Dir, cmd.Stderr = serverDir, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	s := &SQLite{Store: Store{endpoints: []string{"unix://" + socket}}, exited: make(chan struct{})}
	serving := make(chan error, 1)
	go func() {
		// The kernel sends Pdeathsig when the thread that started the child exits.
		runtime.LockOSThread()
		defer close(s.exited)
		serving <- awaitKine(cmd)
		s.err = cmd.Wait()
	}()
	select {
	case err = <-serving:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, err
	}
	s.process = cmd.Process
	return s, nil
}

// awaitKine starts kine and returns once it serves, or with its reason for failing.
func awaitKine(cmd *exec.Cmd) error {
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	reason, err := io.ReadAll(stdout)
	if len(reason) > 0 {
		return errors.New(string(reason))
	}
	return err
}

// unpackKine returns the binary as an in-memory file. Kine is part of the K3s binary, so it takes no disk space and a
// power cut cannot damage it.
func unpackKine() (*os.File, error) {
	if len(kineProgram) == 0 {
		return nil, errors.New("this binary does not contain kine: make it with e2e/k3slab/build")
	}
	decoder, err := zstd.NewReader(bytes.NewReader(kineProgram), zstd.WithDecoderConcurrency(1))
	if err != nil {
		return nil, fmt.Errorf("unpack kine: %w", err)
	}
	defer decoder.Close()
	fd, err := unix.MemfdCreate("kine", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("unpack kine: %w", err)
	}
	program := os.NewFile(uintptr(fd), "kine")
	if _, err := io.Copy(program, decoder); err != nil {
		return nil, fmt.Errorf("unpack kine: %w", errors.Join(err, program.Close()))
	}
	return program, nil
}

// Wait returns nil when ctx is done, or an error if kine exits first.
func (s *SQLite) Wait(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-s.exited:
		return errors.Join(errors.New("kine exited"), s.err)
	}
}

// Close stops kine and waits until it has closed the database.
func (s *SQLite) Close() {
	_ = s.process.Signal(syscall.SIGTERM) // fails only if kine has exited already
	<-s.exited
}

// migrateFromSQLite copies /registry/ into the new etcd key by key, then renames the database, as K3s does
// (pkg/etcd/etcd.go, migrateFromSQLite). If it is interrupted, the next start continues with the partial etcd.
func (e *Etcd) migrateFromSQLite(ctx context.Context, serverDir string, minor int) error {
	file := filepath.Join(serverDir, "db", "state.db")
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	slog.Info("Migrating content from sqlite to etcd")
	sqlite, err := OpenSQLite(ctx, serverDir, minor)
	if err != nil {
		return err
	}
	defer sqlite.Close()
	from, err := sqlite.dial()
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := e.dial([]string{Endpoint})
	if err != nil {
		return err
	}
	defer to.Close()
	all, err := from.Get(ctx, "/registry/", clientv3.WithPrefix())
	if err != nil {
		return fmt.Errorf("read %s: %w", file, err)
	}
	for _, kv := range all.Kvs {
		if _, err := to.Put(ctx, string(kv.Key), string(kv.Value)); err != nil {
			return fmt.Errorf("copy %s: %w", kv.Key, err)
		}
	}
	return os.Rename(file, file+".migrated")
}
