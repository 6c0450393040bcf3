// Package flags lists K3s's flags, identifies those that Muster reserves, and parses them as K3s does.
package flags

import (
	"slices"
	"strings"
)

// Version is the K3s version whose flags are listed here.
const Version = "v1.36"

// K3s's flags (docs.k3s.io/cli). A trailing "=" marks a flag that takes a value.
const (
	commonFlags = `
		config= c= debug v= vmodule= log= l= alsologtostderr bind-address= token= t= token-file= server= s= data-dir= d=
		node-name= with-node-id node-label= node-taint= image-credential-provider-bin-dir=
		image-credential-provider-config= selinux lb-server-port= protect-kernel-defaults container-runtime-endpoint=
		default-runtime= image-service-endpoint= disable-default-registry-endpoint nonroot-devices pause-image=
		snapshotter= private-registry= node-ip= i= node-external-ip= node-internal-dns= node-external-dns= resolv-conf=
		flannel-iface= flannel-conf= flannel-cni-conf= vpn-auth= vpn-auth-file= kubelet-arg= kube-proxy-arg= enable-pprof
		rootless prefer-bundled-bin docker airgap-extra-registry= help h`
	agentFlags  = " disable-apiserver-lb"
	serverFlags = `
		https-listen-port= advertise-address= advertise-port= tls-san= tls-san-security cluster-cidr= service-cidr=
		service-node-port-range= cluster-dns= cluster-domain= flannel-backend= flannel-ipv6-masq flannel-external-ip
		egress-selector-mode= servicelb-namespace= write-kubeconfig= o= write-kubeconfig-mode= write-kubeconfig-group=
		helm-job-image= agent-token= agent-token-file= cluster-init cluster-reset cluster-reset-restore-path=
		kube-apiserver-arg= etcd-arg= kube-controller-manager-arg= kube-scheduler-arg= kube-cloud-controller-manager-arg=
		datastore-endpoint= datastore-cafile= datastore-certfile= datastore-keyfile= etcd-expose-metrics
		etcd-disable-snapshots etcd-snapshot-name= etcd-snapshot-schedule-cron= etcd-snapshot-retention=
		etcd-snapshot-dir= etcd-snapshot-compress etcd-s3 etcd-s3-endpoint= etcd-s3-endpoint-ca= etcd-s3-skip-ssl-verify
		etcd-s3-access-key= etcd-s3-secret-key= etcd-s3-session-token= etcd-s3-bucket= etcd-s3-bucket-lookup-type=
		etcd-s3-region= etcd-s3-folder= etcd-s3-retention= etcd-s3-proxy= etcd-s3-config-secret= etcd-s3-insecure
		etcd-s3-timeout= default-local-storage-path= disable= disable-scheduler disable-cloud-controller
		disable-kube-proxy disable-network-policy disable-helm-controller embedded-registry supervisor-metrics
		system-default-registry= secrets-encryption secrets-encryption-provider= disable-agent disable-apiserver
		disable-controller-manager disable-etcd kine-tls kube-controller-arg= kube-cloud-controller-arg=
		helm-controller-arg= etcd-snapshot-reconcile-interval= supervisor-port= apiserver-port= apiserver-bind-address=
		etcd-snapshot-restrictions= write-kubeconfig-name=`
)

// The K3s subcommands that run a node.
const (
	Server = "server"
	Agent  = "agent"
)

// Names returns the flags of a command, long and short.
func Names(command string) []string {
	text := commonFlags + serverFlags
	if command == Agent {
		text = commonFlags + agentFlags
	}
	return strings.Fields(strings.ReplaceAll(text, "=", ""))
}

func isKnown(name string) bool {
	return slices.Contains(Names(Server), name) || slices.Contains(Names(Agent), name)
}

// takesValue reports whether the word after a flag is its value.
func takesValue(name string) bool {
	return slices.Contains(strings.Fields(commonFlags+serverFlags), name+"=")
}

// WithDashes returns the flag as written on a command line.
func WithDashes(name string) string {
	if len(name) == 1 {
		return "-" + name
	}
	return "--" + name
}

// WithPrefix returns the server's flags whose names begin with prefix, with dashes and separated by spaces.
func WithPrefix(prefix string) string {
	names := slices.DeleteFunc(Names(Server), func(name string) bool { return !strings.HasPrefix(name, prefix) })
	return "--" + strings.Join(names, " --")
}
