package pods

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"github.com/containerd/containerd/v2/client"

	"github.com/muster-edge/muster/e2e/k3slab/host"
)

const (
	containerdDir    = "/run/k3s/containerd"
	containerdSocket = containerdDir + "/containerd.sock"
	snapshotter      = "overlayfs"
	// startTimeout bounds containerd's start, which takes 20 s under emulation.
	startTimeout = 2 * time.Minute
	answerPoll   = 100 * time.Millisecond
)

// containerd is a child process that dies with this one. Its containers keep running.
type containerd struct{ ended chan error }

func (n Node) startContainerd(bin string) (*containerd, error) {
	if err := n.configureContainerd(bin); err != nil {
		return nil, fmt.Errorf("configure containerd: %w", err)
	}
	log, err := os.OpenFile(n.path("containerd", "containerd.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("start containerd: %w", err)
	}
	defer log.Close()
	cmd := exec.Command(filepath.Join(bin, "containerd"), "--config", n.path("etc", "containerd", "config.toml"))
	// containerd finds its shim, and the shim runc, along the PATH.
	cmd.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"))
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	c := &containerd{ended: make(chan error, 1)}
	started := make(chan error, 1)
	go func() {
		// The kernel sends Pdeathsig when the thread that started the child exits.
		runtime.LockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			c.ended <- cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		return nil, fmt.Errorf("start containerd: %w", err)
	}
	return c, nil
}

func (c *containerd) wait(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case err := <-c.ended:
		return fmt.Errorf("containerd exited: %w",
			errors.Join(err, errors.New("its log is agent/containerd/containerd.log")))
	}
}

// connect waits until containerd responds.
func connect(ctx context.Context) (*client.Client, error) {
	begun := time.Now()
	c, err := client.New(containerdSocket, client.WithTimeout(startTimeout), client.WithDefaultNamespace("k8s.io"))
	if err != nil {
		return nil, fmt.Errorf("wait for containerd: %w", err)
	}
	for { // a stale socket may refuse connections
		if _, err = c.Version(ctx); err == nil {
			slog.Info("containerd is now running", "after", time.Since(begun))
			return c, nil
		}
		if time.Since(begun) > startTimeout || host.Pause(ctx, answerPoll) != nil {
			return nil, errors.Join(fmt.Errorf("wait for containerd: %w", err), c.Close())
		}
	}
}

func (n Node) configureContainerd(bin string) error {
	dropIns := n.path("etc", "containerd", "config-v3.toml.d", "*.toml") // k3s#13680
	cniBinDir, cniConfDir := bin, n.path("etc", "cni", "net.d")
	if n.NoFlannel { // K3s leaves containerd's defaults (pkg/agent/config/config.go)
		cniBinDir, cniConfDir = "/opt/cni/bin", "/etc/cni/net.d"
	}
	text := fmt.Sprintf(`version = 3
imports = [%q]
root = %q
state = %q
disabled_plugins = [
  "io.containerd.nri.v1.nri", "io.containerd.snapshotter.v1.blockfile", "io.containerd.snapshotter.v1.erofs",
  "io.containerd.differ.v1.erofs",
]

[grpc]
  address = %q

[plugins.'io.containerd.cri.v1.images']
  snapshotter = %q
  use_local_image_pull = true
  [plugins.'io.containerd.cri.v1.images'.pinned_images]
    sandbox = %q

[plugins.'io.containerd.cri.v1.runtime']
  restrict_oom_score_adj = %t
  disable_apparmor = true
  [plugins.'io.containerd.cri.v1.runtime'.cni]
    bin_dirs = [%q]
    conf_dir = %q
  [plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    [plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc.options]
      BinaryName = %q
      SystemdCgroup = %t
`, dropIns, n.path("containerd"), containerdDir, containerdSocket, snapshotter, PauseImage, !mayLowerOOMScore(),
		cniBinDir, cniConfDir, filepath.Join(bin, "runc"), usesSystemdCgroups())
	for _, dir := range []string{
		n.path("containerd"), n.path("etc", "containerd"), cniConfDir, containerdDir,
	} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	return os.WriteFile(n.path("etc", "containerd", "config.toml"), []byte(text+n.Registries), 0o600)
}

// usesSystemdCgroups reports whether systemd manages the pods' cgroups. K3s chooses that driver if systemd started it
// (SetupContainerdConfig in pkg/agent/containerd/config_linux.go), which is so in a VM but not in the lab. It also
// requires the cpuset controller and the initial user namespace, which every test has.
func usesSystemdCgroups() bool { return os.Getenv("INVOCATION_ID") != "" }

// mayLowerOOMScore reports whether the process has CAP_SYS_RESOURCE, without which runc cannot give a container a lower
// score than its own.
func mayLowerOOMScore() bool {
	const path = "/proc/self/oom_score_adj"
	old, err := os.ReadFile(path)
	if err != nil || os.WriteFile(path, []byte("-999"), 0) != nil {
		return false
	}
	return os.WriteFile(path, old, 0) == nil
}
