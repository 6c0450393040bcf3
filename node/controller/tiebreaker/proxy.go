package tiebreaker

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/gofrs/flock"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/thirdmember"
	"github.com/muster-edge/muster/p2p/witness"
)

// Proxy manages a separate process that acts as the third member of etcd. While only one master is up, every write
// needs that member, so the process keeps running when the agent restarts, crashes or is upgraded.
type Proxy struct {
	// Dir is the run directory, which holds the process's configuration file. The process keeps that file locked, and
	// exits when it is removed or replaced.
	Dir string
	Log *slog.Logger

	pid int // the last process that this agent started; 0 for none
}

const (
	// ProxyCommand is the hidden command that runs the process. A binary that uses [Proxy] must pass the argument after
	// it to [ServeProxy].
	ProxyCommand = "third-member"

	proxyConfigFile = "third-member.json"
	proxyLogFile    = "third-member.log"
	// proxyPollInterval is the time between two checks of the file, and between two attempts to listen, because the
	// previous process may briefly hold the port. It is below [witness.SoloTimeout], for [Controller.ShutDown].
	proxyPollInterval = time.Second

	maxProxyConfigSize = 4 << 10
)

// proxyConfig is the process's configuration. It contains secrets.
type proxyConfig struct {
	Member  uint64 `json:"member"`
	Witness string `json:"witness"`
	witness.Credential
}

// Ensure starts the process for the member with a hexadecimal ID, unless it is already running with the same
// configuration. For "", it stops the process.
func (p *Proxy) Ensure(hexID string, spec witness.Spec, vote witness.Credential) error {
	if hexID == "" {
		return p.Stop()
	}
	member, err := strconv.ParseUint(hexID, 16, 64)
	if err != nil {
		return fmt.Errorf("start the etcd tiebreaker proxy: %w", err)
	}
	p.reap()
	want, err := json.Marshal(proxyConfig{member, spec.String(), vote})
	if err != nil {
		return fmt.Errorf("start the etcd tiebreaker proxy: %w", err)
	}
	path := filepath.Join(p.Dir, proxyConfigFile)
	if current, err := durable.ReadFileLimit(path, maxProxyConfigSize); err == nil && bytes.Equal(current, want) && isLocked(path) {
		return nil
	}
	if err = durable.WriteFile(path, want, 0o600); err == nil {
		err = p.start(path)
	}
	if err != nil {
		return fmt.Errorf("start the etcd tiebreaker proxy: %w", err)
	}
	p.Log.Info("started the etcd tiebreaker proxy", "pid", p.pid)
	return nil
}

// Stop makes the process exit.
func (p *Proxy) Stop() error {
	p.reap()
	return p.removeConfig()
}

// removeConfig makes the process exit within proxyPollInterval. It is safe for concurrent use.
func (p *Proxy) removeConfig() error {
	if err := durable.RemoveIfExists(filepath.Join(p.Dir, proxyConfigFile)); err != nil {
		return fmt.Errorf("stop the etcd tiebreaker proxy: %w", err)
	}
	return nil
}

func isLocked(path string) bool {
	probe := flock.New(path, flock.SetFlag(os.O_RDONLY))
	defer probe.Close()
	free, err := probe.TryRLock()
	return err == nil && !free
}

// start passes the file, and with it the lock, to a new process. It calls flock(2) directly because gofrs/flock hides
// its descriptor and unlocks it on Close.
func (p *Proxy) start(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return err
	}
	process, err := process.StartDetached(filepath.Join(p.Dir, proxyLogFile), file, ProxyCommand, path)
	if err != nil {
		return err
	}
	p.pid = process.Pid
	return process.Release()
}

// reap collects an exited process, which would otherwise remain a zombie.
func (p *Proxy) reap() {
	if p.pid == 0 {
		return
	}
	if pid, err := unix.Wait4(p.pid, nil, unix.WNOHANG, nil); pid != 0 || err != nil {
		p.pid = 0
	}
}

// ServeProxy acts as the third member of etcd until the file at path is removed or replaced. K3s's files are under
// root, and syncDisk makes a synced write to their disk.
func ServeProxy(ctx context.Context, root, path string, syncDisk func() error) error {
	file := process.InheritedFile(path)
	defer file.Close() // releases the lock
	text, err := io.ReadAll(io.LimitReader(file, maxProxyConfigSize))
	var cfg proxyConfig
	if err != nil || json.Unmarshal(text, &cfg) != nil {
		return fmt.Errorf("%s is an internal command that only the agent runs", ProxyCommand)
	}
	spec, err := witness.ParseSpec(cfg.Witness)
	if err != nil {
		return err
	}
	log := process.InitDetached()
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for isSameFile(file, path) && ctx.Err() == nil {
			_ = process.Sleep(ctx, proxyPollInterval)
		}
		cancel()
	})
	defer watching.Wait()
	defer cancel()
	etcd, vote := &admin.Cluster{Root: root}, witness.NewClient(spec, cfg.Credential)
	defer etcd.Close()
	defer vote.Close()
	m := thirdmember.Member{
		ID: cfg.Member, Master: cfg.Node.String(), Address: thirdmember.Address, Root: root,
		Witness: &witness.DiskGuard{Witness: vote, Sync: syncDisk}, Etcd: etcd, Log: log,
	}
	for ctx.Err() == nil {
		if err := m.Run(ctx); err != nil {
			log.Warn("etcd tiebreaker proxy failed", "error", err)
			_ = process.Sleep(ctx, proxyPollInterval)
		}
	}
	return nil
}

// isSameFile reports whether an open file is the one at path.
func isSameFile(file *os.File, path string) bool {
	opened, err := file.Stat()
	if err != nil {
		return false
	}
	current, err := os.Stat(path)
	return err == nil && os.SameFile(opened, current)
}
