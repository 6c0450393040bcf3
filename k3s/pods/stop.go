package pods

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/muster-edge/muster/internal/boltfile"
	"github.com/muster-edge/muster/k3s/upstream"
)

// Group selects the pods that [Machine.Stop] stops.
type Group int

const (
	// Applications are all pods but those that provide storage or the network; see [applications].
	Applications Group = iota
	All
)

const (
	defaultGracePeriod = 30 * time.Second
	// minSignalTime is the least time between the stop signal and SIGKILL, as in the kubelet.
	minSignalTime = 2 * time.Second
	// cleanupTimeout limits the wait for killed processes and for unmounts, which lost storage blocks forever.
	cleanupTimeout = 10 * time.Second
)

// container is a running container of a pod. The first fields are from its config.json (opencontainers/runtime-spec).
type container struct {
	Annotations struct {
		Type      string `json:"io.kubernetes.cri.container-type"`
		Namespace string `json:"io.kubernetes.cri.sandbox-namespace"`
		Pod       string `json:"io.kubernetes.cri.sandbox-name"`
	}
	Mounts  []struct{ Source string }
	Process struct{ Capabilities struct{ Bounding []string } }
	// Metadata is from containerd's database (internal/cri/store/container/metadata.go). Its annotations are the kubelet's
	// (pkg/kubelet/kuberuntime/labels.go).
	Metadata struct {
		StopSignal string
		Config     struct{ Annotations map[string]string }
	}

	id  string
	pid int
}

func (c *container) pod() string { return c.Annotations.Namespace + "/" + c.Annotations.Pod }

// Stop stops a group of pods gracefully, and unmounts their volumes. K3s must be stopped, so Kubernetes does not notice,
// and starts the same pods after the next boot. A container that outlasts its grace period, or ctx, is killed and named in
// the error. Stop returns at most [cleanupTimeout] after ctx has ended.
func (m Machine) Stop(ctx context.Context, group Group) error {
	done := make(chan error, 1)
	go func() { done <- m.stop(ctx, group) }() // it is abandoned if the kernel blocks it
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return err
	case <-time.After(cleanupTimeout):
		return errors.New("a pod's storage does not respond")
	}
}

func (m Machine) stop(ctx context.Context, group Group) error {
	pids, err := m.shimTrees()
	if err != nil {
		return err
	}
	containers := m.containers(pids)
	var running, draining sync.WaitGroup
	defer draining.Wait()
	// Nothing reads the containers' output without containerd, and a full pipe would block them.
	pipes, _ := filepath.Glob(m.Root + upstream.ContainerOutputs) // the pattern is valid
	for _, path := range pipes {
		if pipe, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0); err == nil {
			defer pipe.Close()
			draining.Go(func() { _, _ = io.Copy(io.Discard, pipe) })
		}
	}
	if group == Applications {
		containers = applications(containers)
	}
	errs := make([]error, len(containers))
	for i, c := range containers {
		running.Go(func() { errs[i] = m.stopContainer(ctx, c) })
	}
	running.Wait()
	if group == All { // the shims ignore SIGTERM, so systemd would wait for them (k3s#2400)
		pids, err = m.shimTrees()
		for _, pid := range pids {
			errs = append(errs, kill(context.WithoutCancel(ctx), pid))
		}
	}
	// The remaining containers have their own mounts.
	return errors.Join(append(errs, err, unmountPods(m.Root))...)
}

// containers returns the containers whose first process is one of pids, without the pods' sandboxes.
func (m Machine) containers(pids []int) []*container {
	byID := map[string]*container{}
	tasks, _ := filepath.Glob(m.Root + upstream.ContainerdTaskDir + "/*") // the pattern is valid
	for _, task := range tasks {
		c := &container{id: filepath.Base(task)}
		spec, _ := os.ReadFile(task + "/config.json") // the files are missing if the container does not run
		pid, _ := os.ReadFile(task + "/init.pid")
		c.pid, _ = strconv.Atoi(string(pid))
		if json.Unmarshal(spec, c) == nil && c.Annotations.Type == "container" && slices.Contains(pids, c.pid) {
			byID[c.id] = c
		}
	}
	// What cannot be read keeps Kubernetes's defaults. The path is v1/k8s.io/containers/ID/extensions/NAME.
	_ = boltfile.Walk(m.Root+upstream.ContainerdMetadata, func(path []string, value []byte) {
		var extension anypb.Any
		isMetadata := len(path) == 6 && path[5] == "io.cri-containerd.container.metadata"
		if isMetadata && byID[path[3]] != nil && proto.Unmarshal(value, &extension) == nil {
			_ = json.Unmarshal(extension.GetValue(), byID[path[3]])
		}
	})
	return slices.Collect(maps.Values(byID))
}

// persistentVolume matches the host path of a PersistentVolume.
var persistentVolume = regexp.MustCompile(
	`^` + upstream.StorageDir + `/|/volume-subpaths/pvc-|/volumes/kubernetes\.io~(csi|nfs|iscsi|local-volume)/`)

// applications leaves out the pods that may provide storage or the network. Only the API server knows a pod's priority, so
// they are recognised by their namespace: kube-system, or one with a privileged container, which every CSI and CNI
// plugin has. A pod that uses a persistent volume is an application in any namespace.
func applications(all []*container) []*container {
	isSystem := map[string]bool{"kube-system": true}
	hasVolume := map[string]bool{}
	for _, c := range all {
		if slices.Contains(c.Process.Capabilities.Bounding, "CAP_SYS_ADMIN") {
			isSystem[c.Annotations.Namespace] = true
		}
		for _, mount := range c.Mounts {
			if persistentVolume.MatchString(mount.Source) {
				hasVolume[c.pod()] = true
			}
		}
	}
	return slices.DeleteFunc(all, func(c *container) bool { return isSystem[c.Annotations.Namespace] && !hasVolume[c.pod()] })
}

// stopContainer runs a container's preStop command, sends its stop signal, and kills it after its grace period.
func (m Machine) stopContainer(ctx context.Context, c *container) error {
	annotations := c.Metadata.Config.Annotations
	grace, err := time.ParseDuration(annotations["io.kubernetes.pod.terminationGracePeriod"] + "s")
	if err != nil {
		grace = defaultGracePeriod
	}
	ctx, cancel := context.WithTimeout(ctx, max(grace, minSignalTime))
	defer cancel()
	var hook struct{ Exec struct{ Command []string } }
	_ = json.Unmarshal([]byte(annotations["io.kubernetes.container.preStopHandler"]), &hook) // most have none
	runc, _ := filepath.Glob(m.Root + m.BinariesDir + "/*/bin/runc")                         // the pattern is valid
	if len(hook.Exec.Command) > 0 && len(runc) > 0 {
		deadline, _ := ctx.Deadline()
		hookCtx, cancel := context.WithDeadline(ctx, deadline.Add(-minSignalTime))
		defer cancel()
		args := append([]string{"--root", shimStateDir, "exec", c.id}, hook.Exec.Command...)
		// The hook is the tenant's, so its output goes to /dev/null. The kubelet ignores a failure, too.
		_ = exec.CommandContext(hookCtx, runc[0], args...).Run()
	}
	if signalAndWait(ctx, c.pid, parseSignal(c.Metadata.StopSignal)) == nil {
		return nil
	}
	return errors.Join(fmt.Errorf("pod %s did not stop in time, and was killed", c.pod()), kill(context.WithoutCancel(ctx), c.pid))
}

// parseSignal parses an image's STOPSIGNAL, such as "SIGINT", "quit" or "3". The default is SIGTERM.
func parseSignal(name string) unix.Signal {
	number, _ := strconv.Atoi(name) // 0 for a name
	return cmp.Or(unix.Signal(number), unix.SignalNum("SIG"+strings.TrimPrefix(strings.ToUpper(name), "SIG")), unix.SIGTERM)
}
