package server

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"

	"k8s.io/client-go/kubernetes"

	"github.com/muster-edge/muster/e2e/k3slab/agent"
	"github.com/muster-edge/muster/e2e/k3slab/host"
	"github.com/muster-edge/muster/e2e/k3slab/servicelb"
)

// runHelmController runs the real controller until ctx is done. K3s links it in (coreControllers in
// pkg/server/server.go). Here it is a child process with a lease of its own, and is restarted if it loses that.
func (s *server) runHelmController(ctx context.Context) error {
	// Its fatal messages must not be mistaken for K3s's.
	path := filepath.Join(s.credentials.dir, "helm-controller.log")
	log, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("start the Helm controller: %w", err)
	}
	defer log.Close()
	// The kernel sends Pdeathsig when the thread that started the child exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for {
		cmd := exec.CommandContext(ctx, filepath.Join(agent.AddonsDir(), "helm-controller"),
			"--kubeconfig", s.kubeconfig("supervisor"), "--node-name", s.host.Name,
			"--default-job-image", s.options.Get("helm-job-image", "muster.test/helm-job:1"))
		cmd.Args[0] = "helm-controller@" + s.host.Name // becomes its field manager, as in K3s
		cmd.Stdout, cmd.Stderr = log, log
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		err := cmd.Run()
		if host.Pause(ctx, reconcileEvery) != nil {
			return nil
		}
		slog.Warn("restarting the Helm controller", "error", err)
	}
}

// runServiceLB runs until ctx is done, if the fake has its add-ons.
func (s *server) runServiceLB(ctx context.Context, client kubernetes.Interface) {
	if agent.AddonsDir() == "" {
		return
	}
	disabled, step := slices.Contains(s.options.Split("disable"), "servicelb"), servicelb.Reconcile
	if disabled {
		step = servicelb.RemoveAll
	}
	for host.Pause(ctx, reconcileEvery) == nil {
		if err := step(ctx, client); err != nil {
			slog.Warn("updating the load balancers", "error", err)
		} else if disabled {
			return
		}
	}
}
