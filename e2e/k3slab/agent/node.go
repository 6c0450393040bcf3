package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/muster-edge/muster/e2e/k3slab/flags"
	"github.com/muster-edge/muster/e2e/k3slab/host"
	"github.com/muster-edge/muster/e2e/k3slab/nodepassword"
	"github.com/muster-edge/muster/e2e/k3slab/pki"
	"github.com/muster-edge/muster/e2e/k3slab/supervisor"
)

const annotateRetry = 300 * time.Millisecond

// Node is a kubelet and its bootstrap. Servers run one too.
type Node struct {
	Host    host.Host
	Options *flags.Options
	// API is the URL of the Kubernetes API. Supervisor is the client used to request certificates.
	API        string
	Supervisor *supervisor.Client
	// EtcdName is the name of this server's etcd member, "" on an agent.
	EtcdName string

	cluster supervisor.Config // set by Run
}

// Run registers the node and runs it until ctx is done. It keeps retrying while the servers reject it, for example
// because its name is taken.
func (n *Node) Run(ctx context.Context) error {
	if err := pki.WriteFile(n.path("server-ca.crt"), n.Supervisor.CA(), 0o644); err != nil {
		return err
	}
	if err := n.fetchCertificates(ctx, supervisor.ClientCertificate, supervisor.ServingCertificate); err != nil {
		return endOf(ctx, err)
	}
	mirrors, err := waitForRegistries(ctx, n.Options)
	if err != nil {
		return endOf(ctx, err)
	}
	if err := mirrors.WriteHosts(n.path(hostsDir), n.Options.Is("disable-default-registry-endpoint")); err != nil {
		return fmt.Errorf("failed to start container runtime: %w", err)
	}
	for {
		if n.cluster, err = n.Supervisor.Config(ctx); err == nil {
			break
		}
		slog.Warn("waiting to retrieve agent configuration", "error", err)
		if err := host.Pause(ctx, joinRetry); err != nil {
			return endOf(ctx, err)
		}
	}
	// K3s writes this file whether or not kube-proxy runs (pkg/agent/config/config.go, get).
	if err := n.fetchCertificates(ctx, supervisor.ProxyCertificate); err != nil {
		return endOf(ctx, err)
	}
	if _, err := n.writeKubeconfig("kubeproxy", supervisor.ProxyCertificate); err != nil {
		return err
	}
	config, err := n.clientConfig()
	if err != nil {
		return err
	}
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return fmt.Errorf("make the kubelet's client: %w", err)
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		if !Hollow() {
			return n.runPods(ctx, mirrors)
		}
		if err := n.startKubelet(ctx, config, client); err != nil {
			return err
		}
		<-ctx.Done()
		return nil
	})
	group.Go(func() error { return endOf(ctx, n.annotate(ctx, client)) })
	return group.Wait()
}

// cloudProvider returns the kubelet's --cloud-provider (pkg/daemons/agent/agent_linux.go). With "external", the kubelet
// taints its Node until a cloud controller has initialised it.
func (n *Node) cloudProvider() string {
	if n.cluster.DisableCCM {
		return ""
	}
	return "external"
}

// endOf returns err, or nil if ctx is done.
func endOf(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func (n *Node) path(name string) string { return filepath.Join(n.Host.DataDir, "agent", name) }

// fetchCertificates fetches the given kinds of certificate into files named after them.
func (n *Node) fetchCertificates(ctx context.Context, kinds ...string) error {
	password, err := nodepassword.Ensure(nodepassword.Path)
	if err != nil {
		return err
	}
	self := supervisor.Node{
		Name: n.Host.Name, Password: password, IPs: append(append([]string{}, n.Host.IPs...), n.Host.ExternalIPs...),
	}
	for len(kinds) > 0 {
		err := n.Supervisor.Certificate(ctx, kinds[0], n.path(kinds[0]), self)
		if err == nil {
			kinds = kinds[1:]
			continue
		}
		slog.Warn("waiting to retrieve agent configuration", "error", err)
		if err := host.Pause(ctx, joinRetry); err != nil {
			return err
		}
	}
	return nil
}

// writeKubeconfig writes NAME.kubeconfig for a client certificate and returns its path.
func (n *Node) writeKubeconfig(name, certificate string) (string, error) {
	certFile, keyFile := pki.Pair(n.path(certificate))
	path := n.path(name + ".kubeconfig")
	return path, pki.WriteFile(path, pki.Kubeconfig(n.API, n.path("server-ca.crt"), certFile, keyFile), 0o600)
}

func (n *Node) clientConfig() (*rest.Config, error) {
	kubeconfig, err := n.writeKubeconfig("kubelet", supervisor.ClientCertificate)
	if err != nil {
		return nil, err
	}
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", kubeconfig, err)
	}
	config.QPS, config.Burst, config.UserAgent = 50, 100, "k3s-kubelet"
	config.ContentType = "application/vnd.kubernetes.protobuf"
	return config, nil
}

// annotate sets the annotations and the --node-label labels on the Node at each start (pkg/agent/run.go,
// configureNode). It never removes a label, and taints are set only when the kubelet registers the Node.
func (n *Node) annotate(ctx context.Context, client kubernetes.Interface) error {
	args, err := json.Marshal(redact(os.Args[1:]))
	if err != nil {
		return fmt.Errorf("encode the node's arguments: %w", err)
	}
	annotations := map[string]string{"k3s.io/node-args": string(args)}
	if !n.cluster.DisableCCM {
		annotations["k3s.io/hostname"] = n.Host.Name
		annotations["k3s.io/internal-ip"] = strings.Join(n.Host.IPs, ",")
		annotations["alpha.kubernetes.io/provided-node-ip"] = n.Host.IP()
		if len(n.Host.ExternalIPs) > 0 {
			annotations["k3s.io/external-ip"] = strings.Join(n.Host.ExternalIPs, ",")
		}
	}
	if n.EtcdName != "" {
		annotations["etcd.k3s.cattle.io/node-name"] = n.EtcdName
		annotations["etcd.k3s.cattle.io/node-address"] = n.Host.IP()
	}
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{
		"annotations": annotations, "labels": parseLabels(n.Options.List("node-label")),
	}})
	if err != nil {
		return fmt.Errorf("encode the node's annotations: %w", err)
	}
	for {
		// Fails until the kubelet has registered the Node.
		_, err := client.CoreV1().Nodes().Patch(ctx, n.Host.Name, types.MergePatchType, patch, metav1.PatchOptions{})
		if err == nil {
			return nil
		}
		if !apierrors.IsNotFound(err) {
			slog.Info(fmt.Sprintf("Failed to set annotations and labels on node %s: %v", n.Host.Name, err))
		}
		if err := host.Pause(ctx, annotateRetry); err != nil {
			return err
		}
	}
}
