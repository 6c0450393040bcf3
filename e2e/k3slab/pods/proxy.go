package pods

import (
	"context"
	"errors"
	"fmt"

	proxy "k8s.io/kubernetes/cmd/kube-proxy/app"
)

// runProxy runs kube-proxy with K3s's flags. It cannot be stopped, so its goroutine lasts until the process exits.
func (n Node) runProxy(ctx context.Context) error {
	command := proxy.NewProxyCommand()
	command.SilenceUsage = true
	command.SetArgs([]string{
		"--kubeconfig=" + n.Proxy,
		"--hostname-override=" + n.Name,
		"--cluster-cidr=" + n.ClusterCIDR,
		"--proxy-mode=iptables",
		"--healthz-bind-address=127.0.0.1",
		"--conntrack-max-per-core=0",
		"--conntrack-tcp-timeout-established=0s",
		"--conntrack-tcp-timeout-close-wait=0s",
	})
	ended := make(chan error, 1)
	go func() { ended <- command.Execute() }()
	select {
	case <-ctx.Done():
		return nil
	case err := <-ended:
		return fmt.Errorf("kube-proxy exited: %w", errors.Join(err))
	}
}
