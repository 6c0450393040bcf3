package flags

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// The flags of K3s v1.36, as `k3s server --help` and `k3s agent --help` print them (docs.k3s.io/cli), without
// descriptions. The fake K3s implements some and silently accepts the rest.
const (
	ofBoth = `
   --config FILE, -c FILE [$K3S_CONFIG_FILE]
   --debug [$K3S_DEBUG]
   -v value
   --vmodule value
   --log value, -l value
   --alsologtostderr
   --bind-address value
   --token value, -t value [$K3S_TOKEN]
   --token-file value [$K3S_TOKEN_FILE]
   --server value, -s value [$K3S_URL]
   --data-dir value, -d value [$K3S_DATA_DIR]
   --node-name value [$K3S_NODE_NAME]
   --with-node-id
   --node-label value
   --node-taint value
   --image-credential-provider-bin-dir value
   --image-credential-provider-config value
   --selinux [$K3S_SELINUX]
   --lb-server-port value [$K3S_LB_SERVER_PORT]
   --protect-kernel-defaults
   --container-runtime-endpoint value
   --default-runtime value
   --image-service-endpoint value
   --disable-default-registry-endpoint
   --nonroot-devices
   --pause-image value
   --snapshotter value
   --private-registry value
   --node-ip value, -i value
   --node-external-ip value
   --node-internal-dns value
   --node-external-dns value
   --resolv-conf value [$K3S_RESOLV_CONF]
   --flannel-iface value
   --flannel-conf value
   --flannel-cni-conf value
   --vpn-auth value [$K3S_VPN_AUTH]
   --vpn-auth-file value [$K3S_VPN_AUTH_FILE]
   --kubelet-arg value
   --kube-proxy-arg value
   --enable-pprof
   --rootless
   --prefer-bundled-bin
   --docker
   --help, -h
`
	ofAgents = `
   --disable-apiserver-lb
`
	ofServers = `
   --https-listen-port value
   --advertise-address value
   --advertise-port value
   --tls-san value
   --tls-san-security
   --cluster-cidr value
   --service-cidr value
   --service-node-port-range value
   --cluster-dns value
   --cluster-domain value
   --flannel-backend value
   --flannel-ipv6-masq
   --flannel-external-ip
   --egress-selector-mode value
   --servicelb-namespace value
   --write-kubeconfig value, -o value [$K3S_KUBECONFIG_OUTPUT]
   --write-kubeconfig-mode value [$K3S_KUBECONFIG_MODE]
   --write-kubeconfig-group value [$K3S_KUBECONFIG_GROUP]
   --helm-job-image value
   --agent-token value [$K3S_AGENT_TOKEN]
   --agent-token-file value [$K3S_AGENT_TOKEN_FILE]
   --cluster-init [$K3S_CLUSTER_INIT]
   --cluster-reset [$K3S_CLUSTER_RESET]
   --cluster-reset-restore-path value
   --kube-apiserver-arg value
   --etcd-arg value
   --kube-controller-manager-arg value
   --kube-scheduler-arg value
   --kube-cloud-controller-manager-arg value
   --helm-controller-arg value
   --datastore-endpoint value [$K3S_DATASTORE_ENDPOINT]
   --datastore-cafile value [$K3S_DATASTORE_CAFILE]
   --datastore-certfile value [$K3S_DATASTORE_CERTFILE]
   --datastore-keyfile value [$K3S_DATASTORE_KEYFILE]
   --etcd-expose-metrics
   --etcd-disable-snapshots
   --etcd-snapshot-name value
   --etcd-snapshot-schedule-cron value
   --etcd-snapshot-reconcile-interval value
   --etcd-snapshot-retention value
   --etcd-snapshot-dir value
   --etcd-snapshot-compress
   --etcd-s3
   --etcd-s3-endpoint value
   --etcd-s3-endpoint-ca value
   --etcd-s3-skip-ssl-verify
   --etcd-s3-access-key value [$AWS_ACCESS_KEY_ID]
   --etcd-s3-secret-key value [$AWS_SECRET_ACCESS_KEY]
   --etcd-s3-session-token value [$AWS_SESSION_TOKEN]
   --etcd-s3-bucket value
   --etcd-s3-bucket-lookup-type value
   --etcd-s3-region value
   --etcd-s3-folder value
   --etcd-s3-retention value
   --etcd-s3-proxy value
   --etcd-s3-config-secret value
   --etcd-s3-insecure
   --etcd-s3-timeout value
   --default-local-storage-path value
   --disable value
   --disable-scheduler
   --disable-cloud-controller
   --disable-kube-proxy
   --disable-network-policy
   --disable-helm-controller
   --embedded-registry
   --supervisor-metrics
   --system-default-registry value [$K3S_SYSTEM_DEFAULT_REGISTRY]
   --secrets-encryption
   --secrets-encryption-provider value
`
	// K3s accepts the hidden flags and does not print them (pkg/cli/cmds/server.go, agent.go).
	hiddenOfBoth = `
   --airgap-extra-registry value
`
	hiddenOfServers = `
   --supervisor-port value [$K3S_SUPERVISOR_PORT]
   --apiserver-port value [$K3S_APISERVER_PORT]
   --apiserver-bind-address value [$K3S_APISERVER_BIND_ADDRESS]
   --disable-agent
   --disable-apiserver
   --disable-controller-manager
   --disable-etcd
   --kine-tls
   --kube-controller-arg value
   --kube-cloud-controller-arg value
`
)

// Command is `k3s server` or `k3s agent`.
type Command string

// The commands that run a node.
const (
	Server Command = "server"
	Agent  Command = "agent"
)

// printed returns the flag lines of the command's help.
func (c Command) printed() string {
	if c == Agent {
		return ofBoth + ofAgents[1:]
	}
	return ofBoth + ofServers[1:]
}

// Help prints the command's flags in K3s's form.
func (c Command) Help(w io.Writer) {
	fmt.Fprintf(w, "NAME:\n   k3s %[1]s - Run a node\n\nUSAGE:\n   k3s %[1]s [OPTIONS]\n\nOPTIONS:%[2]s", c, c.printed())
}

// known is a flag of K3s.
type known struct {
	name, environment string
	value             bool // whether it takes a value
}

// flags returns the command's flags, keyed by every name and alias.
func (c Command) flags() map[string]known {
	all, lines := map[string]known{}, c.printed()+hiddenOfBoth
	if c == Server {
		lines += hiddenOfServers
	}
	for line := range strings.Lines(lines) {
		spellings, environment, _ := strings.Cut(strings.TrimSpace(line), " [$")
		words := strings.Fields(strings.ReplaceAll(spellings, ",", ""))
		if len(words) == 0 {
			continue
		}
		flag := known{name: strings.TrimLeft(words[0], "-"), environment: strings.TrimSuffix(environment, "]")}
		flag.value = slices.ContainsFunc(words, func(word string) bool { return !strings.HasPrefix(word, "-") })
		for _, word := range words {
			if name := strings.TrimLeft(word, "-"); name != word {
				all[name] = flag
			}
		}
	}
	return all
}
