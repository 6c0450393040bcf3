package pods

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"syscall"

	"github.com/spf13/pflag"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	"k8s.io/kubernetes/cmd/kubelet/app"
	"k8s.io/kubernetes/cmd/kubelet/app/options"
	kubeletconfig "k8s.io/kubernetes/pkg/kubelet/apis/config"
	"k8s.io/kubernetes/pkg/kubelet/apis/config/validation"
)

func (n Node) runKubelet(ctx context.Context) error {
	server, err := n.kubelet()
	if err != nil {
		return fmt.Errorf("kubelet exited: %w", err)
	}
	// The kubelet's command does this before app.Run. It rejects cgroup v1 unless failCgroupV1 is off.
	if err := validation.ValidateKubeletConfiguration(&server.KubeletConfiguration, utilfeature.DefaultFeatureGate); err != nil {
		return fmt.Errorf("kubelet exited: failed to validate kubelet configuration, error: %w", err)
	}
	deps, err := app.UnsecuredDependencies(ctx, server, utilfeature.DefaultFeatureGate)
	if err != nil {
		return fmt.Errorf("kubelet exited: %w", err)
	}
	slog.Info("Running kubelet", "node", n.Name, "ip", n.IPs[0])
	if err := app.Run(ctx, server, deps, utilfeature.DefaultFeatureGate); err != nil {
		return endOf(ctx, fmt.Errorf("kubelet exited: %w", err))
	}
	return endOf(ctx, errors.New("kubelet exited"))
}

// kubelet returns K3s's defaults (defaultKubeletConfig in pkg/daemons/agent/agent.go), overridden by the drop-in files
// and then by --kubelet-arg.
func (n Node) kubelet() (*options.KubeletServer, error) {
	flags := options.NewKubeletFlags()
	config, err := options.NewKubeletConfiguration()
	if err != nil {
		return nil, err
	}
	flags.KubeConfig = n.Kubelet
	flags.HostnameOverride = n.Name
	flags.NodeIP = strings.Join(n.IPs, ",")
	flags.CloudProvider = n.CloudProvider
	flags.NodeLabels = n.Labels
	config.RegisterWithTaints = n.Taints
	config.ContainerRuntimeEndpoint = "unix://" + containerdSocket
	config.ImageServiceEndpoint = config.ContainerRuntimeEndpoint
	config.StaticPodPath = n.path("pod-manifests")
	config.TLSCertFile, config.TLSPrivateKeyFile = n.ServingCert, n.ServingKey
	config.Authentication = kubeletconfig.KubeletAuthentication{
		X509:    kubeletconfig.KubeletX509Authentication{ClientCAFile: n.ClientCA},
		Webhook: kubeletconfig.KubeletWebhookAuthentication{Enabled: true},
	}
	config.Authorization.Mode = kubeletconfig.KubeletAuthorizationModeWebhook
	config.ReadOnlyPort = 0 // kubeletArgsAndConfig in pkg/daemons/agent/agent_linux.go
	config.ClusterDNS, config.ClusterDomain = []string{n.ClusterDNS}, "cluster.local"
	resolvConf, err := n.resolvConf()
	if err != nil {
		return nil, err
	}
	config.ResolverConfig = resolvConf
	config.CgroupDriver = "cgroupfs"
	if usesSystemdCgroups() {
		config.CgroupDriver = "systemd"
	}
	config.FailSwapOn = false
	config.AllowedUnsafeSysctls = []string{"net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"} // for ServiceLB
	config.EvictionHard = map[string]string{"imagefs.available": "5%", "nodefs.available": "5%"}
	config.EvictionMinimumReclaim = map[string]string{"imagefs.available": "10%", "nodefs.available": "10%"}
	// The kubelet applies this with setrlimit, to the API server and etcd of the same process, too.
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return nil, err
	}
	config.MaxOpenFiles = int64(limit.Max)
	if err := os.MkdirAll(config.StaticPodPath, 0o755); err != nil {
		return nil, err
	}
	if err := applyDropIns(config, n.path("etc", "kubelet.conf.d")); err != nil {
		return nil, err
	}
	server := &options.KubeletServer{KubeletFlags: *flags, KubeletConfiguration: *config}
	users := pflag.NewFlagSet("--kubelet-arg", pflag.ContinueOnError)
	server.AddFlags(users)
	args := make([]string, len(n.KubeletArgs))
	for i, arg := range n.KubeletArgs {
		args[i] = "--" + strings.TrimLeft(arg, "-")
	}
	return server, users.Parse(args)
}
