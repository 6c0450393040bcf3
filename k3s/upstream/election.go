package upstream

// ElectedComponentFlags are the flags, each followed by its aliases, that pass arguments to the Kubernetes components
// with leader election. K3s keeps Kubernetes's timers for them: a lease of 15 s and a renewal deadline of 10 s. They run
// in K3s's process, so K3s exits when one of them loses its lease (k3s#2615). It also exits when it loses its own lease
// "k3s" or "k3s-etcd", whose deadline is 30 s.
//
// Source: pkg/daemons/control/server.go (read in a version of 2021), pkg/cli/cmds/server.go (2024), pkg/server/server.go
// (2025), and pkg/leader in github.com/rancher/wrangler.
//
// Test: ComponentsHoldLeasesAsConfigured, SupervisorHoldsTwoLeases, TestLongTwoMasters_SurviveLossOfEither.
var ElectedComponentFlags = [][]string{
	{"kube-controller-manager-arg", "kube-controller-arg"},
	{"kube-cloud-controller-manager-arg", "kube-cloud-controller-arg"},
	{"kube-scheduler-arg"},
}
